"""A cluster that several users share from their programs."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import CONNECT, PYTHON, acting_as, add_user, choose, command, files_in, node, script, serving, succeeds, wait_until
from servers import cutting, minio, needs_minio


@pytest.mark.slow
def test_interpreters_stay_for_their_user_and_serve_no_other(store: Path) -> None:
    def visitors(user: str) -> list[str]:
        visit = f"lambda _: vars(json).setdefault('seen', []).append('{user}') or json.seen"
        code = f"import json\n{CONNECT}\nprint(*max((gm.from_list([0]).map({visit}).collect()[0] for _ in range(6)), key=len))"
        with acting_as(user), script(code) as caller:
            return caller.communicate()[0].split()

    add_user("bob")
    for user in ("ann", "bob", "ann"):
        seen = visitors(user)
        assert len(seen) > 1 and set(seen) == {user}


@pytest.mark.slow
def test_output_and_the_page_arrive_while_the_job_runs(store: Path, capfd: pytest.CaptureFixture[str]) -> None:
    told = []
    with script(f"import time\n{CONNECT}\ngm.from_list([600]).map(lambda n: print('so far', flush=True) or time.sleep(n)).count()"):
        wait_until(lambda: told.extend(capfd.readouterr()) or all(text in "".join(told) for text in ("so far", "/ui/jobs/")))


@pytest.mark.one_version
@pytest.mark.slow
def test_a_program_waits_for_a_cluster_that_does_not_answer(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    def wait_for(text: str) -> None:
        wait_until(lambda: told.extend(capfd.readouterr()) or text in "".join(told))

    told: list[str] = []
    slow = "lambda n: print('so far', flush=True) or time.sleep(3) or n + 1"
    code = f"import time\ngm.connect('outage', python='{PYTHON}')\nprint(gm.from_list([1]).map({slow}).collect())"
    with serving(tmp_path, "outage") as (server, address), script(code) as caller:
        wait_for("so far")
        server.kill()
        wait_for("the cluster does not answer")
        with node(tmp_path, address=address):
            assert caller.communicate()[0].endswith("[2]\n")


@pytest.mark.slow
@pytest.mark.one_version
def test_lists_and_results_survive_a_cut_connection(tmp_path: Path) -> None:
    code = "import os\nrecords = [os.urandom(3 << 20)]\nprint(gm.from_list(records).map(bytes).collect() == records)"
    with node(tmp_path, "--no-login") as (_, address), cutting(address, 1 << 20) as (relay, cuts):
        with script(f"gm.connect(at='{relay}', python='{PYTHON}')\n{code}") as caller:
            assert (caller.communicate()[0], cuts) == ("True\n", {"up", "down"})


@pytest.mark.one_version
def test_another_version_of_python_is_refused_before_anything_is_sent(tmp_path: Path) -> None:
    with serving(tmp_path, "old", "--store=files", "--capability=python3.7"), gm.connect("old"):
        wait_until(lambda: "ready" in succeeds("workers", "--context=old"))
        with pytest.raises(gm.ClusterError, match=f"runs in {PYTHON}, but the workers have python3.7"):
            gm.from_list([1]).map(abs).count()
        assert not [path for path in files_in(tmp_path / "files") if {"ann", "apps"} & set(path.relative_to(tmp_path).parts)]


@pytest.mark.one_version
@pytest.mark.slow
def test_an_environment_above_the_size_of_a_file_is_sent_once(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    site = tmp_path / f"env/lib/{PYTHON}/site-packages"
    (site / "weights.bin").write_bytes(os.urandom(1 << 20).join(os.urandom(20 << 20) for _ in range(13)))
    (site / "model.py").write_text("import os\nSIZE = os.path.getsize(os.path.dirname(__file__) + '/weights.bin')\n")
    with serving(tmp_path, "large", "--store=files"), gm.connect("large", python=str(tmp_path / "env/bin/python")):
        sent = []
        for _ in range(2):
            assert gm.from_list(["model"]).map(lambda name: __import__(name).SIZE).collect() == [272 << 20]
            sent.append({(path, file.st_mtime_ns) for path, file in files_in(tmp_path / "files").items() if file.st_size > 1 << 20})
        assert len(sent[0]) == 3 and sent[0] == sent[1]


@pytest.mark.slow
def test_a_detached_write_is_found_by_another_program(store: Path, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    slow = "gm.from_list(range(100)).map(lambda n: time.sleep(0.02) or gm.counter('a', 'b') or {'n': n})"
    with script(f"import time\ngm.connect('test', python='{PYTHON}', detach=True)\nprint({slow}.write_json('ann/detached').job)") as first:
        job = first.communicate()[0].strip()
    with choose("cluster", request):
        result = gm.result_of(job)
        assert (result.counters, result.output.collect()) == ({"a:b": 100}, [{"n": n} for n in range(100)])


@pytest.mark.parametrize("writer, reader", [("write_csv", gm.read_csv), ("write_json", gm.read_json)])
def test_a_write_whose_last_pass_has_failed_can_be_retried(writer: str, reader: Any, store: Path, request: pytest.FixtureRequest) -> None:
    obstacle, go = store / f"ann/{writer}/obstacle", str(store / f"ann/go-{writer}")

    def waits(text: str) -> dict[str, str]:
        while not os.path.exists(go):
            time.sleep(0.05)
        return {"text": text}

    with choose("cluster", request, detach=True):
        written = getattr(gm.from_list(["a", "b"]).map(waits), writer)(f"ann/{writer}")
        obstacle.parent.mkdir()
        obstacle.touch()
        Path(go).touch()
        with pytest.raises(gm.JobError, match="cannot be published"):
            written.output.count()
        obstacle.unlink()
        obstacle.parent.rmdir()
        succeeds("job", "retry", str(written.job), "--context=test")
        wait_until((obstacle.parent / "_SUCCESS").exists)
        assert reader(f"ann/{writer}").collect() == [{"text": "a"}, {"text": "b"}]


@pytest.mark.one_version
@pytest.mark.parametrize("change", ["token", "token_file", "credentials", "login"])
@pytest.mark.slow
def test_each_connection_has_the_user_of_its_time(change: str, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def become(user: str) -> None:
        with acting_as(user):
            monkeypatch.delenv("GRISTMILL_TOKEN", raising=False)
            monkeypatch.delenv("GRISTMILL_TOKEN_FILE", raising=False)
            token, credentials = succeeds("token", "create", "--context=test"), os.environ["GRISTMILL_CREDENTIALS"]
        if change == "token":
            monkeypatch.setenv("GRISTMILL_TOKEN", token)
        elif change == "token_file":
            Path("token").touch(0o600)
            Path("token").write_text(token)
            monkeypatch.setenv("GRISTMILL_TOKEN_FILE", os.path.abspath("token"))
        elif change == "credentials":
            monkeypatch.setenv("GRISTMILL_CREDENTIALS", credentials)
        else:
            monkeypatch.setenv("GRISTMILL_CREDENTIALS", os.path.abspath("logins"))
            succeeds("login", "--context=test", "--password-stdin", user, input="a secret of their own\n")

    first, second = f"{change}-1", f"{change}-2"
    for user in (first, second):
        add_user(user)
    become(first)
    with gm.connect("test", python=PYTHON) as earlier:
        gm.from_list(["private"]).write_text(f"{first}/own")
    become(second)
    with gm.connect("test", python=PYTHON):
        with pytest.raises(gm.JobError, match="may not read"):
            gm.read_text(f"{first}/own").collect()
        assert gm.from_list(["theirs"]).write_text(f"{second}/own").output.collect() == ["theirs"]
    # A token file is read again, because Kubernetes replaces its content.
    if change != "token_file":
        with earlier:
            assert gm.read_text(f"{first}/own").collect() == ["private"]


@pytest.mark.one_version
@pytest.mark.slow
def test_each_connection_has_the_context_of_its_time(store: Path, tmp_path: Path) -> None:
    with serving(tmp_path, "second", "--store=files"):
        for context in ("test", "second"):
            succeeds("context", "use", context)
            with gm.connect(python=PYTHON):
                gm.from_list([context]).write_text(f"ann/for-{context}")
        succeeds("context", "use", "test")
    assert (store / "ann/for-test").exists() and (tmp_path / "files/ann/for-second").exists()


@pytest.mark.slow
def test_variables_memory_and_capabilities_can_be_chosen(request: pytest.FixtureRequest) -> None:
    with choose("cluster", request, env={"SHADE": "a=b"}, memory="200MiB"):
        assert gm.from_list([0]).map(lambda _: os.environ["SHADE"]).collect() == ["a=b"]
        with pytest.raises(gm.JobError, match="(?i)memory"):
            gm.from_list([400 << 20]).map(lambda n: (b"x" * n, time.sleep(60))).count()
    with choose("cluster", request, require="gpu"), pytest.raises(gm.JobError, match=r"\bgpu\b"):
        gm.from_list([0]).map(abs).count()


@pytest.mark.one_version
@pytest.mark.slow
def test_clean_exits_leave_nothing_in_the_store(store: Path) -> None:
    add_user("cid")
    code = f"""import glob\n{CONNECT}\nkept = gm.from_list([1]).map(abs).cache()
print(kept.count(), any(glob.glob({f"{store}/cid/**/part-*"!r}, recursive=True)))"""
    for _ in range(4):
        with acting_as("cid"), script(code) as caller:
            assert caller.communicate()[0] == "1 True\n"
    assert not files_in(store / "cid")


@pytest.mark.one_version
def test_the_cluster_removes_what_programs_have_left_a_week_ago(tmp_path: Path) -> None:
    old, new = (tmp_path / "files/gristmill-sessions" / name / "part-00000" for name in ("old", "new"))
    for path, days in ((old, 8), (new, 6)):
        path.parent.mkdir(parents=True)
        path.touch()
        os.utime(path, (0, time.time() - days * 24 * 3600))
    with serving(tmp_path, "expiry", "--store=files"):
        wait_until(lambda: not old.exists())
    assert new.exists()


@pytest.mark.one_version
@pytest.mark.slow
def test_a_task_that_fills_the_scratch_fails_with_that_cause(tmp_path: Path) -> None:
    # It has room for the code of both jobs, because that of the first is deleted in the background.
    with serving(tmp_path, "small", "--scratch=20MiB"), gm.connect("small", python=PYTHON):
        with pytest.raises(gm.JobError, match="scratch is full"):
            gm.from_list(range(400), parts=1).map(lambda n: (n, os.urandom(100_000))).group_by_key().count()
        assert gm.from_list([1, 2]).map(abs).count() == 2


@pytest.mark.one_version
@pytest.mark.slow
def test_only_granted_devices_can_be_opened(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    opened = gm.from_list(["/dev/ptmx"]).map(lambda path: os.close(os.open(path, os.O_RDWR)))
    with serving(tmp_path, "devices", "--sandbox-device=/dev/ptm*"), gm.connect("devices", python=PYTHON):
        assert opened.count() == 1
    with choose("cluster", request), pytest.raises(PermissionError):
        opened.count()


@pytest.mark.slow
@pytest.mark.one_version
@needs_minio
@pytest.mark.parametrize("own", ["files", "s3://own/store"])
def test_attached_buckets_have_the_same_urls_and_rights_by_role(own: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refusal(user: str, *arguments: str) -> str:
        with acting_as(user):
            done = command(*arguments, context)
        assert done.returncode != 0 and done.stdout == ""
        return done.stderr

    rows = [{"n": n, "text": f"row {n}"} for n in range(1000)]
    # The part of this one is copied in several pieces.
    large = gm.from_list(range(20), parts=1).map(lambda n: {"n": n, "noise": os.urandom(1 << 20)})
    attach = ["--attach=s3://lake/open,read=analyst,env=LAKE_", "--attach=s3://results,write=analyst,env=LAKE_", f"--store={own}"]
    with minio(tmp_path / "minio", ["own", "lake", "results"]) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
            monkeypatch.setenv(f"LAKE_{name}", value)
        for folder in ("open/rows", "open-not/rows"):
            gm.from_list(rows).write_parquet(f"s3://lake/{folder}")
        with serving(tmp_path, own[:2], *attach):
            context, rights = f"--context={own[:2]}", "jobs.submit jobs.read jobs.cancel data.read data.write apps.read apps.push"
            with acting_as("admin"):
                succeeds("role", "put", "analyst", *rights.split(), context)
            add_user("eve", own[:2], "analyst")
            with acting_as("eve"), gm.connect(own[:2], python=PYTHON):
                for overwrite in (False, True):
                    even = gm.read_parquet("s3://lake/open/rows").filter(lambda row: row["n"] % 2 == 0)
                    assert even.write_parquet("s3://results/even", overwrite=overwrite).output.collect() == rows[::2]
                large.write_parquet("s3://results/large")
                assert gm.from_list([0]).map(lambda _: [name for name in os.environ if "AWS" in name]).collect() == [[]]
                for url in ("s3://lake/open-not/rows", "s3://lake/*/rows", "s3://lake/open/../open-not/*", "s3://own/store/ann/x"):
                    with pytest.raises(gm.JobError, match="may not read"):
                        gm.read_parquet(url).count()
                with pytest.raises(gm.JobError, match="may not write"):
                    even.write_parquet("s3://lake/open/more")
                if "://" in own:
                    even.write_parquet(f"{own}/eve/even")
                    assert gm.read_parquet("eve/even").count() == gm.read_parquet(f"{own}/eve/even").count() == 500
                assert "s3://lake/open/rows/_SUCCESS" in succeeds("data", "ls", "s3://lake/open", context)
            for arguments in (("ls", "s3://lake/open"), ("get", "s3://lake/open/rows/_SUCCESS", "got"), ("rm", "-r", "s3://results/even")):
                assert "for your role" in refusal("ann", "data", *arguments)
            assert "may not read" in refusal("ann", "submit", "wordcount", "s3://lake/open/rows", "-o", "ann/words")
            assert "not open to you" in refusal("admin", "data", "rm", "-r", "s3://lake/open/rows")
            # Ann has all rights of the role, and may therefore give it to a token.
            monkeypatch.setenv("GRISTMILL_TOKEN", succeeds("token", "create", "--role=analyst", context).strip())
            assert "for your role" in refusal("ann", "data", "ls", "s3://lake/open")
        assert gm.read_parquet("s3://results/even").collect() == rows[::2]
        assert gm.read_parquet("s3://results/large").map(lambda row: len(row["noise"])).collect() == [1 << 20] * 20


@pytest.mark.slow
@pytest.mark.one_version
@needs_minio
def test_a_folder_is_written_only_with_the_rights_of_all_prefixes_inside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = {"s3://results/team/gold": "read=user", "s3://results/other/deep/theirs": "read=user,write=admin"}
    attach = [
        f"--attach={url},{roles}" for url, roles in {"s3://results": "write=user", "s3://results/te/own": "write=user", **kept}.items()
    ]
    with minio(tmp_path / "minio", ["results"]) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        for url in (*kept, "s3://results/te/own"):
            gm.from_list(["gold"]).write_text(url)
        with serving(tmp_path, "nested", *attach):
            job = ["submit", "wordcount", "s3://results/te/own"]
            for url, folder in zip(kept, ("s3://results/team", "s3://results/other/")):
                for arguments in (["data", "rm", "-r", folder], [*job, "--overwrite", "-o", folder]):
                    done = command(*arguments, "--context=nested")
                    assert done.returncode != 0 and url in done.stderr, done.stderr
                with gm.connect("nested", python=PYTHON), pytest.raises(gm.JobError, match=f"may not write {url}"):
                    gm.from_list(["lead"]).write_text(folder, overwrite=True)
            # Its name begins like that of `team`, and the prefix inside it is writable.
            succeeds("data", "rm", "-r", "s3://results/te", "--context=nested")
        assert gm.read_text("s3://results/*/**/part-*").collect() == ["gold"] * 2


def test_waiting_for_a_detached_job_keeps_the_cluster_chosen(store: Path) -> None:
    gm.connect("test", python=PYTHON, detach=True)
    assert gm.from_list(["rye"]).write_text("ann/first-detached").bad_records == 0
    assert gm.from_list(["oats"]).write_text("ann/second-detached").bad_records == 0
    assert (store / "ann/second-detached/_SUCCESS").exists() and os.listdir() == []


@pytest.mark.slow
@pytest.mark.one_version
def test_a_stream_runs_as_the_user_of_its_place(store: Path) -> None:
    def log_in(user: str) -> None:
        succeeds("login", "--context=test", "--password-stdin", user, input="a secret of their own\n")

    add_user("cleo")
    (store / "cleo").mkdir(exist_ok=True)
    (store / "cleo/private").write_text("rye\n")
    lines = gm.read_text("cleo/private").map(str.upper)
    with acting_as("cleo"):
        for _ in range(2):
            with gm.connect("test", python=PYTHON):
                assert list(lines.stream()) == ["RYE"]
            succeeds("logout", "--context=test")
            log_in("cleo")

        with gm.connect("test", python=PYTHON):
            log_in("ann")
            assert list(lines.stream()) == ["RYE"]
