"""Tells which objects of libraries are clients and models, and which are data.

A client or a model changes its pools and caches as it works, but not its answers.
"""

from __future__ import annotations

from typing import Any

from gristmill._script.references import attributes_of, is_user_class

# The packages whose objects are not searched for state.
WITHOUT_STATE = frozenset(
    """asyncio concurrent contextvars decimal gristmill http io logging multiprocessing os pathlib
    re socket sqlite3 ssl subprocess tempfile thread threading typing urllib weakref zoneinfo
    aiohttp anthropic azure boto3 botocore duckdb fsspec google grpc httpcore httpcore2 httpx httpx2
    litellm openai psycopg psycopg2 pymongo redis requests sqlalchemy urllib3
    PIL cachetools dateutil diskcache jinja2 joblib loguru pyarrow pydantic_core pytz regex rich
    tenacity tqdm
    catboost jax jaxlib keras lightgbm nltk onnxruntime sentence_transformers sentencepiece spacy
    tensorflow tiktoken tokenizers torch transformers vllm xgboost""".split()
)
# An object of any other library is a client if it holds an object of one of these packages.
CONNECTIONS = frozenset("aiohttp asyncio grpc httpx httpx2 requests socket ssl urllib3".split())
CONNECTION_DEPTH = 3
# The packages of the values that records consist of.
DATA = frozenset(
    """PIL array builtins collections datetime decimal fractions numpy pandas pathlib polars pyarrow
    uuid""".split()
)


def package_of(value: object) -> str:
    """The top-level package of a library's object, or "" for an object of the user's class."""
    cls = type(value)
    if is_user_class(cls):
        return ""
    package, _, _ = str(cls.__module__).partition(".")
    return package.lstrip("_")


def mark_of(value: Any) -> object:
    """What changes with an object whose pickle is costly, misleading or missing. Otherwise None."""
    package = package_of(value)
    name = type(value).__name__
    if package == "torch" and name == "Generator":
        return value.get_state().tolist()
    if package == "torch" and name == "Tensor" and not value.is_inference():
        # A tensor counts its own changes.
        return value._version
    if package == "pandas" and hasattr(type(value), "_ndarray"):
        # Its pickle has its caches too.
        return value._ndarray
    if package == "io" and name in ("StringIO", "BytesIO") and not value.closed:
        return value.getvalue(), value.tell()
    if package == "hashlib" and name == "HASH":
        return value.digest()
    return None


def is_without_state(value: object) -> bool:
    package = package_of(value)
    if package in WITHOUT_STATE:
        return True
    return bool(package) and holds_connection(value, CONNECTION_DEPTH)


def holds_connection(value: object, depth: int) -> bool:
    if package_of(value) in CONNECTIONS:
        return True
    if not depth:
        return False

    attributes = list(attributes_of(value).values())
    return any(holds_connection(attribute, depth - 1) for attribute in attributes)


def is_data(value: object) -> bool:
    if callable(value) or type(value) is object:
        return False
    return package_of(value) in DATA


def is_cache(attribute: str) -> bool:
    """Whether this attribute of a library's object is a cache, to judge by its name."""
    return "cache" in attribute.lower()
