"""Poison records are identified and quarantined, without affecting other records."""

from collections.abc import Callable

import pytest

from conveyor_sidecar.core.effects import CallService, QuarantineRecord, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    DeadLetterStored,
    Event,
    Failure,
    FailureKind,
    ServiceDown,
    ServiceUp,
    Tick,
)
from conveyor_sidecar.core.stage.quarantine import Quarantine, fingerprint
from conveyor_sidecar.core.stage.service_process import Process
from conveyor_sidecar.core.stage.suspects import Suspects, Suspicion
from conveyor_sidecar.core.table import InstanceKey, Order, RetryPolicy
from sidecar_harness.harness import Harness, frame_of

PATIENT = RetryPolicy(attempts=5, backoff_ms=10, jitter=0)


def sink(concurrency: int = 1, **options: object) -> Harness:
    """Return a sink whose producer is another sidecar."""
    bench = Harness()
    bench.services_up("k", concurrency=concurrency)
    bench.concurrency = concurrency
    bench.table("src>k", {"src": "up", "k": "me"}, retry=PATIENT, **options)
    bench.hello("src>k")
    return bench


class Tale:
    """The outcome of a run in which the service crashes whenever `kills` matches its records."""

    def __init__(self, bench: Harness, kills: Callable[[bytes], bool]) -> None:
        self.written = b""
        self.deaths = 0
        self.letters: list[StoreDeadLetter] = []
        self.known: list[QuarantineRecord] = []
        hand = bench.got(CallService)
        for _ in range(200):
            if hand and kills(b"".join([call.frame.body for call in hand])):
                self.deaths += 1
                ended = [CallFailed(c.call_id, CallFailureKind.LOST, "it died") for c in hand]
                ended += [ServiceDown("me/k"), ServiceUp("me/k", bench.concurrency)]
                hand = []
            elif hand:
                call = hand.pop(0)
                self.written += call.frame.body
                ended = [CallFinished(call.call_id)]
            else:
                ended = []
            for event in [*ended, Tick()]:
                bench.do(event, after_ms=20)
                hand += bench.got(CallService)
                self.letters += bench.got(StoreDeadLetter)
                self.known += bench.got(QuarantineRecord)


def test_the_killer_is_found_and_made_known() -> None:
    """Among many records in concurrent calls, only the poison record is quarantined."""
    bench = sink(concurrency=3)
    bench.frame(1, *"abcdefghij")
    hand = bench.got(CallService)
    bench.frame(2, *"klmnopqrst", offsets=range(10, 20))
    bench.effects = [*hand, *bench.got(CallService)]
    tale = Tale(bench, lambda body: b"g" in body)
    assert sorted(tale.written) == sorted(b"abcdefhijklmnopqrst")
    (letter,) = tale.letters
    assert (letter.frame.body, letter.failures[0].kind) == (b"g", FailureKind.POISON)
    (known,) = tale.known
    assert (known.stage, known.fingerprint, known.size) == ("k", fingerprint(b"g"), 1)
    assert "crashed 2 times on this record" in known.reason


@pytest.mark.parametrize("restarts", [1, 2, 3])
def test_a_service_that_restarts_accuses_nobody(restarts: int) -> None:
    """Unrelated restarts quarantine no record, and everything is eventually written."""
    bench = sink(concurrency=2)
    bench.frame(1, *"abcdef")
    left = [restarts]

    def dies(body: bytes) -> bool:
        left[0] -= 1
        return left[0] >= 0

    tale = Tale(bench, dies)
    assert sorted(tale.written) == sorted(b"abcdef")
    assert (tale.deaths, tale.letters, tale.known) == (restarts, [], [])


def test_a_broken_service_convicts_nobody() -> None:
    """If a service crashes on everything, records are dead-lettered but not quarantined."""
    bench = sink()
    bench.frame(1, *"ab")
    tale = Tale(bench, lambda body: True)
    assert sorted(letter.frame.body for letter in tale.letters) == [b"a", b"b"]
    assert {letter.failures[0].kind for letter in tale.letters} == {FailureKind.RETRY}
    assert not tale.known


def test_a_known_killer_never_reaches_the_service() -> None:
    """A quarantined record is skipped unless redriven, and the rest of its frame is delivered."""
    bench = sink(quarantine=Quarantine.of([(fingerprint(b"g"), 1)]))
    bench.frame(1, *"fgh")
    (letter,) = bench.got(StoreDeadLetter)
    assert (letter.frame.body, letter.failures[0].kind) == (b"g", FailureKind.POISON)
    call = bench.one(CallService)
    assert call.frame.body == b"fh"
    bench.do(CallFinished(call.call_id))
    bench.frame(2, "g", offsets=(7,))
    assert not bench.got(CallService)
    bench.frame(3, "g", replay_id=5)
    assert bench.one(CallService).frame.body == b"g"


def test_suspects_have_the_process_for_themselves() -> None:
    """A suspect runs alone in its process, so other services of that process wait too."""
    bench = Harness()
    for stage in "ab":
        bench.do(ServiceUp(f"me/{stage}", 2, process="one"))
    bench.table("src>a,src>b", {"src": "up", "a": "me", "b": "me"}, retry=PATIENT)
    bench.hello("src>a", link="to-a")
    bench.hello("src>b", link="to-b")
    bench.frame(1, "x", link="to-a")
    first = bench.one(CallService)
    bench.frame(1, "y", link="to-b")
    second = bench.one(CallService)
    bench.do(CallFailed(first.call_id, CallFailureKind.LOST, "it died"))
    bench.do(CallFailed(second.call_id, CallFailureKind.LOST, "it died"))
    bench.do(Tick(), after_ms=50)
    trial = bench.one(CallService)
    bench.frame(2, "z", link="to-a", offsets=(1,))
    assert not bench.got(CallService)
    bench.do(CallFinished(trial.call_id))
    other = bench.one(CallService)
    assert {trial.frame.body, other.frame.body} == {b"x", b"y"}
    bench.do(CallFinished(other.call_id))
    assert bench.one(CallService).frame.body == b"z"


def test_a_death_counts_once_whatever_else_finds_the_connection_dead() -> None:
    """Calls on an already dead connection make no record a suspect, and use no attempt."""
    bench = sink(concurrency=2)
    hand: list[CallService] = []

    def do(*events: Event) -> None:
        for event in events:
            bench.do(event, after_ms=20)
            hand.extend(bench.got(CallService))
            assert not bench.got(StoreDeadLetter)

    bench.frame(1, "killer")
    hand += bench.got(CallService)
    do(CallFailed(hand.pop().call_id, CallFailureKind.LOST, "it died"))
    bench.frame(2, "x", offsets=(1,))
    hand += bench.got(CallService)
    for _ in range(20 * PATIENT.attempts):
        calls, hand[:] = hand[:], []
        do(*[CallFailed(c.call_id, CallFailureKind.LOST, "it is dead") for c in calls], Tick())
    calls, hand[:] = hand[:], []
    do(ServiceDown("me/k"))
    do(*[CallFailed(c.call_id, CallFailureKind.LOST, "it is dead") for c in calls])
    bench.do(ServiceUp("me/k", 2), after_ms=10_000)
    tale = Tale(bench, lambda body: b"killer" in body)
    assert tale.written == b"x"
    assert [letter.frame.body for letter in tale.letters] == [b"killer"]
    assert [known.fingerprint for known in tale.known] == [fingerprint(b"killer")]


def test_others_are_tried_before_a_record_that_the_service_may_have_died_of() -> None:
    """Other records go before a suspect after a restart, to show that the service works."""
    bench = sink()
    bench.frame(1, "killer")
    call = bench.one(CallService)
    bench.do(ServiceDown("me/k"))
    bench.do(CallFailed(call.call_id, CallFailureKind.LOST, "it died"))
    bench.frame(2, "x", offsets=(1,))
    bench.do(Tick(), after_ms=1_000)
    bench.do(ServiceUp("me/k"))
    other = bench.one(CallService)
    assert other.frame.body == b"x"
    bench.do(CallFinished(other.call_id))
    killer = bench.one(CallService)
    bench.do(CallFailed(killer.call_id, CallFailureKind.LOST, "it died"))
    assert bench.one(StoreDeadLetter).failures[0].kind is FailureKind.POISON


def test_an_answer_shows_that_the_process_lives_again() -> None:
    """A response shows that the process has restarted, even without a `ServiceUp`."""
    process = Process(lambda part: None)
    process.began(1, suspicious=False)
    known = process.died(1, None)
    process.began(2, suspicious=True)
    again = process.died(2, known)
    assert (again.deaths_alone, again.renewed) == (1, False)
    process.began(3, suspicious=False)
    process.answered(3)
    process.began(4, suspicious=True)
    last = process.died(4, again)
    assert (last.deaths_alone, last.renewed, last.is_poison) == (2, True, True)


def test_a_process_that_is_up_again_before_its_calls_are_reported_died_once() -> None:
    """A crash counts once, even if the process is back before its calls have failed."""
    process = Process(lambda part: None)
    process.began(1, suspicious=False)
    process.lives()
    known = process.died(1, None)
    assert known.deaths_alone == 1
    process.began(2, suspicious=True)
    assert process.died(2, known).deaths_alone == 2


class _Part:
    def settle(self) -> None:
        """Do nothing."""


def test_who_waits_for_a_trial_does_not_wait_for_ever() -> None:
    """A suspect is eventually admitted, and stops blocking others if it is withdrawn."""
    woken: list[object] = []
    process = Process(woken.append)
    suspect, other = _Part(), _Part()
    assert process.admits(other, suspicious=False)
    process.began(1, suspicious=False)
    assert not process.admits(suspect, suspicious=True)
    assert not process.admits(other, suspicious=False)
    process.stand_back(suspect)
    assert woken == [other]
    assert process.admits(other, suspicious=False)
    assert not process.admits(suspect, suspicious=True)
    process.answered(1)
    assert woken == [other, suspect]
    assert process.admits(suspect, suspicious=True)
    process.began(2, suspicious=True)
    suspicion = process.died(2, None)
    assert (suspicion.answered, suspicion.deaths_alone, suspicion.is_poison) == (1, 1, False)


def test_a_death_in_company_is_held_against_nobody_alone() -> None:
    """A crash with two calls in flight is attributed to neither."""
    process = Process(lambda part: None)
    process.began(1, suspicious=False)
    process.began(2, suspicious=False)
    assert [process.died(call, None).deaths_alone for call in (1, 2)] == [0, 0]
    process.lives()
    process.began(3, suspicious=False)
    assert process.died(3, None).deaths_alone == 1


def test_a_suspect_that_waited_for_its_turn_is_tried_apart_too() -> None:
    """A suspect that was blocked by its key still runs alone."""
    bench = Harness()
    bench.services_up("k", concurrency=2)
    bench.table("src>k", {"src": "up", "k": "me"}, edge={"order": Order.KEY}, retry=PATIENT)
    bench.hello("src>k")
    bench.frame(1, "a1", "a2", keyed=True)
    bench.do(CallFailed(bench.one(CallService).call_id, CallFailureKind.LOST, "it died"))
    bench.do(Tick(), after_ms=50)
    first = bench.one(CallService)
    assert first.frame.body == b"a1"
    rejected = (Failure(0, FailureKind.REJECT, ""),)
    bench.do(CallFinished(first.call_id, None, rejected))
    letter = bench.one(StoreDeadLetter)
    bench.frame(2, "b1", offsets=(2,), keyed=True)
    other = bench.one(CallService)
    bench.do(DeadLetterStored(letter.letter_id))
    assert not bench.got(CallService)
    bench.do(CallFinished(other.call_id))
    assert bench.one(CallService).frame.body == b"a2"


def test_a_death_after_a_call_that_was_given_up_accuses_nobody() -> None:
    """A crash after a cancelled call is not attributed, because that call may have caused it."""
    process = Process(lambda part: None)
    process.began(1, suspicious=False)
    process.let_go(1)
    process.began(2, suspicious=False)
    known = process.died(2, None)
    assert known.deaths_alone == 0
    process.lives()
    process.began(3, suspicious=True)
    assert process.died(3, known).deaths_alone == 1


def test_whose_suspect_is_gone_wakes_those_who_waited_for_it() -> None:
    """If a stage starts an ordinary call instead of its suspect, waiting stages are woken."""
    woken: list[object] = []
    process = Process(woken.append)
    one, other = _Part(), _Part()
    process.began(1, suspicious=False)
    assert not process.admits(one, suspicious=True)
    assert not process.admits(other, suspicious=False)
    assert process.admits(one, suspicious=False)
    assert other in woken


def test_the_killer_is_found_though_its_stage_begins_anew_each_time() -> None:
    """Suspicion survives the reassignments that follow each crash of the service."""
    bench = sink()
    written, letters = b"", []
    for term in range(1, 8):
        bench.frame(1, *"abcdefghij")
        while bench.got(CallService):
            call = bench.one(CallService)
            if b"g" in call.frame.body:
                bench.do(ServiceDown("me/k"))
                bench.do(CallFailed(call.call_id, CallFailureKind.LOST, "it died"))
                letters += bench.got(StoreDeadLetter)
                break
            written += call.frame.body
            bench.do(CallFinished(call.call_id))
        if letters:
            break
        table = {"revision": term + 1, "terms": {"k": term + 1}, "retry": PATIENT}
        bench.table("src>k", {"src": "up", "k": "me"}, **table)
        bench.hello("src>k", boot=f"boot-{term}", terms=(1, term + 1))
        bench.services_up("k")
    assert (letters[0].frame.body, letters[0].failures[0].kind) == (b"g", FailureKind.POISON)
    bench.services_up("k")
    while bench.got(CallService):
        call = bench.one(CallService)
        written += call.frame.body
        bench.do(CallFinished(call.call_id))
    assert set(written) == set(b"abcdefhij")


def test_a_record_whose_letter_is_stored_gets_no_second_one() -> None:
    """A dead-lettered record is not stored again when its whole frame is redelivered."""
    bench = sink(quarantine=Quarantine.of([(fingerprint(b"g"), 1)]))
    bench.frame(1, *"fgh")
    bench.do(DeadLetterStored(bench.one(StoreDeadLetter).letter_id))
    table = {"revision": 2, "terms": {"k": 2}, "retry": PATIENT}
    bench.table("src>k", {"src": "up", "k": "me"}, **table)
    bench.hello("src>k", boot="boot-2", terms=(1, 2))
    bench.frame(1, *"fgh")
    assert not bench.got(StoreDeadLetter)
    call = bench.one(CallService)
    assert call.frame.body == b"fh"
    bench.do(CallFinished(call.call_id))
    assert bench.said("in").done
    assert bench.engine.statistics().stages["p", "k"].duplicates == 1


def test_a_suspect_that_is_set_aside_keeps_nobody_waiting() -> None:
    """A suspect that needs no call after all does not block other stages."""
    woken: list[object] = []
    process = Process(woken.append)
    one, other = _Part(), _Part()
    process.began(1, suspicious=False)
    assert not process.admits(one, suspicious=True)
    assert not process.admits(other, suspicious=False)
    process.answered(1)
    assert not process.admits(other, suspicious=False)
    woken.clear()
    assert process.admits(one, suspicious=True)
    assert woken == [other]


@pytest.mark.parametrize("deaths", [(2, 0), (0, 2)])
def test_an_innocent_copy_does_not_clear_the_killer(deaths: tuple[int, int]) -> None:
    """If two copies of a record have different crash counts, the higher one applies."""
    suspects, place = Suspects(), InstanceKey("p", "k", 0)
    for times in deaths:
        suspects.remember(place, frame_of("killer"), Suspicion(answered=1, deaths_alone=times))
    ((found, _),) = suspects.among(place, frame_of("killer"))
    assert found is not None and found.deaths_alone == 2
