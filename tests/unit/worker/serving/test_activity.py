"""A board's answers on their way to the aggregator's page."""

import math
import time
from pathlib import Path

import pytest

from neurofed.v1.fleet_pb2 import BoardActivity, Heartbeat
from server.fleet.workers import Worker
from server.web.json_views import board_view
from worker.serving.activity import RECENT_ANSWERS, RECENT_S, Activity
from workloads.prediction import Prediction


def answer(unknown_score):
    return Prediction(Path(), (("fox", 0.9), ("cat", 0.1)), unknown_score=unknown_score)


def shown(activity, since_s=0.0):
    """The figures that the page gets."""
    worker = Worker("a", 2, None, heartbeat=Heartbeat(activity=activity), heartbeat_s=time.monotonic() - since_s)
    view = board_view(worker.entry())["activity"]
    return view and {name: value for name, value in view.items() if value is not None}


def test_each_disclosure_sends_only_its_figures():
    activity = Activity()
    activity.page_url, activity.count_waiting_frames = "https://gate.local:8443/#token=secret", lambda: 88
    for prediction in (answer(0.5), answer(2), answer(3), Prediction(Path(), (), "cannot be read")):
        activity.add_answer(prediction)
    page = {"withheld": False, "page_url": "https://gate.local:8443"}
    sizes = page | {"answers": 4, "unknown_share": 0.5, "failed_share": 0.25, "waiting_frames": 88}
    sizes["last_age_s"] = pytest.approx(300, abs=30)
    assert activity.describe("name") == BoardActivity(withheld=True, page_url=page["page_url"])
    assert shown(activity.describe("name")) == page | {"withheld": True}
    assert shown(activity.describe("size"), 300) == shown(activity.describe("classes"), 300) == sizes
    assert shown(activity.describe("counts"), 300) == sizes | {"last_class": "fox", "last_unknown": True}
    assert shown(None) is None, "a released worker"


def test_the_shares_forget_old_answers():
    now_s = 0.0
    activity = Activity(lambda: now_s)
    activity.add_answer(answer(None))
    assert not activity.describe("size").HasField("unknown"), "this model cannot tell"
    for score in [2] * RECENT_ANSWERS + [0] * (RECENT_ANSWERS - 3):
        activity.add_answer(answer(score))
    assert activity.describe("size") == BoardActivity(answers=RECENT_ANSWERS, unknown=3, last_age_s=0)
    now_s = RECENT_S + 1
    assert activity.describe("size") == BoardActivity(last_age_s=now_s)


@pytest.mark.parametrize(
    ("sent", "link"),
    [
        ("http://[::1]:8080/api/stop?now", "http://[::1]:8080"),
        ("https://gate", "https://gate"),
        *((url, None) for url in ("javascript:alert(1)", "//gate", "https://good@other", "https://gate\\@other")),
        *((url, None) for url in ("http://gate:99999", "http://[:::]", "http://gäte", "http://gate\n", " http://gate")),
    ],
)
def test_the_aggregator_links_only_to_a_host_and_a_port(sent, link):
    assert shown(BoardActivity(page_url=sent)).get("page_url") == link


@pytest.mark.parametrize("age_s", [math.nan, math.inf, -1])
def test_impossible_figures_do_not_reach_the_page(age_s):
    sent = BoardActivity(answers=4, failed=9, unknown=9, last_age_s=age_s, last_class="a\nb")
    expected = {"answers": 4, "failed_share": 1, "unknown_share": 0, "last_class": "a b", "last_unknown": False}
    assert shown(sent) == expected | {"withheld": False}


@pytest.mark.parametrize(("unknown_score", "left"), [(0.5, 10), (2, 0)])
def test_a_new_model_is_not_blamed_for_earlier_unknown_answers(unknown_score, left):
    activity = Activity()
    for _ in range(10):
        activity.add_answer(answer(unknown_score))
    activity.notice_new_model()
    assert activity.describe("size").answers == left


def test_a_new_model_ends_the_alert_also_after_many_known_answers_that_have_expired():
    now_s = 0.0
    activity = Activity(lambda: now_s)
    for _ in range(90):
        activity.add_answer(answer(0.5))
    now_s += 2 * RECENT_S
    for _ in range(10):
        activity.add_answer(answer(2))
    activity.notice_new_model()
    assert activity.describe("size").unknown == 0
