"""Builds Python's times from counts of nanoseconds and names of zones, and names their zones.

Python's own types end at microseconds. A time with further digits is a `Timestamp` or a `Timedelta`
of pandas, as in pyarrow, or a `Time`. The pickles of runners/src/python/codec/pickle.rs call
`moment_of`, `time_of` and `duration_of`.
"""

from __future__ import annotations

import functools
import importlib
import re
from datetime import datetime, time, timedelta, timezone, tzinfo
from itertools import repeat
from operator import add, attrgetter, mul
from typing import Any, Iterable, Iterator, Sequence

from gristmill._codec.types import EPOCH, UTC_EPOCH
from gristmill._script.failures import UserError

MICROSECOND = timedelta(microseconds=1)
MINUTE = timedelta(minutes=1)
# The nanoseconds in each of Arrow's units.
NANOSECONDS = {"s": 10**9, "ms": 10**6, "us": 1000, "ns": 1}
# The names under which writers store UTC. engine/src/row/zone.rs has the same list.
UTC_NAMES = ("UTC", "utc", "Etc/UTC", "Z", "+00:00")
OFFSET = re.compile(r"([+-])(\d\d):?(\d\d)?", re.ASCII)
# The modules that know zones by name, and their constructors. Python 3.8 lacks the first.
ZONE_LIBRARIES = (("zoneinfo", "ZoneInfo"), ("pytz", "timezone"))


@functools.lru_cache(maxsize=256)
def zone_of(name: str) -> tzinfo:
    """The zone that Arrow calls `name`."""
    if name in UTC_NAMES:
        return timezone.utc

    match = OFFSET.fullmatch(name)
    if match:
        sign, hours, minutes = match.groups()
        offset = timedelta(hours=int(hours), minutes=int(minutes or 0))
        return timezone(-offset if sign == "-" else offset)

    for module, constructor in ZONE_LIBRARIES:
        try:
            zone: tzinfo = getattr(importlib.import_module(module), constructor)(name)
        except (ImportError, KeyError, ValueError, OSError):
            continue
        return zone
    raise UserError(
        f"a column has the time zone {name!r}, which this Python does not know; install pytz, or "
        "leave the column out"
    )


def name_of_zone(zone: Any) -> str:
    """Arrow's name for a zone. It is "UTC" if Arrow has none."""
    if zone is timezone.utc:
        return "UTC"

    # These are the attributes of zoneinfo, pytz and dateutil.
    _, _, file_name = getattr(zone, "_filename", "").partition("/zoneinfo/")
    name = getattr(zone, "key", None) or getattr(zone, "zone", None) or file_name
    if not name or not isinstance(name, str):
        name = name_of_offset(zone)
    return "UTC" if name in UTC_NAMES else name


def name_of_offset(zone: tzinfo) -> str:
    try:
        offset = zone.utcoffset(None)
    except Exception:
        # A class of the user's may expect a time.
        return "UTC"
    if offset is None or offset % MINUTE:
        return "UTC"

    sign = "-" if offset < timedelta() else "+"
    hours, minutes = divmod(abs(offset) // MINUTE, 60)
    return f"{sign}{hours:02}:{minutes:02}"


def spans_of(microseconds: Iterable[int]) -> Iterator[timedelta]:
    return map(mul, microseconds, repeat(MICROSECOND))


def moments_in(zone_name: str, microseconds: Sequence[int]) -> list[datetime]:
    """Like `moment_of` for each count, but quicker."""
    zone = zone_of(zone_name)
    epoch = EPOCH.replace(tzinfo=zone)
    utc_clocks = map(add, repeat(epoch), spans_of(microseconds))
    try:
        times = list(map(zone.fromutc, utc_clocks))
    except OverflowError:
        return [moment_of(count * 1000, zone_name) for count in microseconds]

    if any(map(attrgetter("fold"), times)):
        return list(map(told_apart, times))
    return times


def moment_of(nanoseconds: int, zone_name: str | None = None) -> datetime:
    """The time that lies `nanoseconds` after the start of 1970."""
    zone = zone_of(zone_name) if zone_name else None
    microseconds, rest = divmod(nanoseconds, 1000)
    if rest:
        precise: datetime = import_pandas().Timestamp(nanoseconds, tz=zone)
        return precise

    span = MICROSECOND * microseconds
    if zone is None:
        return EPOCH + span

    moment = UTC_EPOCH + span
    try:
        return told_apart(moment.astimezone(zone))
    except OverflowError:
        # The last hours of 9999, which often stand for "never", lie in 10000 east of Greenwich.
        return moment


def told_apart(moment: datetime) -> datetime:
    if not moment.fold:
        return moment

    # For a subclass, `combine` would lose the fold.
    fields = moment.timetuple()[:6]
    return Repeated(*fields, moment.microsecond, moment.tzinfo, fold=1)


class Repeated(datetime):
    """A time in the hour that clocks repeat in autumn, at its second occurrence.

    Python takes it for equal to the first. As keys, the two would then be merged within a task, but
    not between tasks.
    """

    def lead_over(self, other: object) -> timedelta | None:
        """How much later it is than a time of the same zone. None for any other value."""
        if not isinstance(other, datetime) or not self.tzinfo or other.tzinfo is not self.tzinfo:
            return None
        return datetime.__sub__(self, UTC_EPOCH) - (other - UTC_EPOCH)

    def __hash__(self) -> int:
        return super().__hash__()

    def __eq__(self, other: object) -> bool:
        lead = self.lead_over(other)
        return super().__eq__(other) if lead is None else not lead

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __lt__(self, other: Any) -> bool:
        lead = self.lead_over(other)
        return super().__lt__(other) if lead is None else lead < timedelta()

    def __gt__(self, other: Any) -> bool:
        lead = self.lead_over(other)
        return super().__gt__(other) if lead is None else lead > timedelta()

    def __le__(self, other: Any) -> bool:
        return not self > other

    def __ge__(self, other: Any) -> bool:
        return not self < other


def duration_of(nanoseconds: int) -> timedelta:
    microseconds, rest = divmod(nanoseconds, 1000)
    if rest:
        precise: timedelta = import_pandas().Timedelta(nanoseconds)
        return precise
    return MICROSECOND * microseconds


def import_pandas() -> Any:
    try:
        import pandas
    except ImportError:
        raise UserError(
            "a column has times with nanoseconds, which Python's own types lack; install pandas, "
            "or leave the column out"
        ) from None
    return pandas


class Time(time):
    """A time of day that also has nanoseconds, like the timestamps of pandas."""

    nanosecond = 0

    def __reduce_ex__(self, _: object) -> tuple[Any, ...]:
        return time_of, (since_midnight(self),)

    def isoformat(self, timespec: str = "auto") -> str:
        if timespec != "auto" or not self.nanosecond:
            return super().isoformat(timespec)
        return f"{super().isoformat('microseconds')}{self.nanosecond:03}"

    def __repr__(self) -> str:
        return f"Time({self.isoformat()!r})"

    def __hash__(self) -> int:
        return super().__hash__()

    def __eq__(self, other: object) -> bool:
        return super().__eq__(other) is True and self.nanosecond == getattr(other, "nanosecond", 0)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __lt__(self, other: time) -> bool:
        if super().__eq__(other) is True:
            return bool(self.nanosecond < getattr(other, "nanosecond", 0))
        return super().__lt__(other)

    def __le__(self, other: time) -> bool:
        return self < other or self == other

    def __gt__(self, other: time) -> bool:
        return not self <= other

    def __ge__(self, other: time) -> bool:
        return not self < other


def time_of(nanoseconds: int) -> time:
    seconds, fraction = divmod(nanoseconds, 10**9)
    microsecond, nanosecond = divmod(fraction, 1000)
    fields = (seconds // 3600, seconds // 60 % 60, seconds % 60, microsecond)
    if not nanosecond:
        return time(*fields)

    precise = Time(*fields)
    precise.nanosecond = nanosecond
    return precise


# Keep this module name: saved calls and their keys use it to refer to the function.
time_of.__module__ = "gristmill._codec.nearest"


def since_midnight(clock: time | datetime) -> int:
    """Reverses `time_of`."""
    seconds = (clock.hour * 60 + clock.minute) * 60 + clock.second
    nanosecond: int = getattr(clock, "nanosecond", 0)
    return seconds * 10**9 + clock.microsecond * 1000 + nanosecond
