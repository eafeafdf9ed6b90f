"""Under secure aggregation, no reported metric shows a worker's number of private examples."""

from fractions import Fraction

import pytest
from support.folders import write_folder, write_image
from support.scores import evaluate

from neurofed import metrics, run_spec
from neurofed.options import spec
from neurofed.scoring.scores import Evaluation
from worker.privacy.disclosure import disclose_scores, disclose_training
from worker.trainer import Trainer
from workloads.own_data import OwnData, list_examples
from workloads.training.parameters import state_arrays


def report(folder, examples, **options):
    """The metrics of a worker with so many images: all, and those that it sends."""
    write_folder(folder, write_image, examples, 2)
    settings = {"workload.classes": "left,right"}
    run = run_spec(
        "image-classification", preset="tiny", data="own", privacy="secure-aggregation", settings=settings, **options
    )
    trainer = Trainer(spec.to_run_config(run), "")
    trainer.task.use_own_data(OwnData(folder, list_examples(folder, trainer.layout)))
    trainer.task.calibrate(model := trainer.task.build_model())
    found = trainer.train(state_arrays(model), 0, 3, 1, lambda *_: None).metrics
    return found, disclose_training(run, found)


@pytest.mark.slow
def test_with_local_steps_only_rounded_means_differ_between_workers(tmp_path):
    (exact, small), (_, large) = (report(tmp_path / str(n), n, local_steps=4) for n in (23, 51))
    means = {name for name in small if name.startswith((metrics.LOSS, metrics.SPIKE_RATE, metrics.GRADIENT_DENSITY))}
    assert metrics.LOSS in means
    assert {name for name in {**small, **large} if small.get(name) != large.get(name)} <= means
    assert all(small[name] == float(f"{exact[name]:.3g}") for name in means)
    seen = 2 * 23
    assert Fraction(exact[metrics.SPIKE_RATE]).limit_denominator(10**6).denominator % (seen // 2) == 0, (
        "why it is rounded"
    )


@pytest.mark.slow
def test_without_local_steps_the_cost_has_one_digit(tmp_path):
    exact, sent = report(tmp_path, 23)
    assert sent[metrics.ENERGY_J] == float(f"{exact[metrics.ENERGY_J]:.1g}")
    assert not any(name.startswith(("ops-", "own/ex", "energy-j/", metrics.NUM_EXAMPLES)) for name in sent)


@pytest.mark.parametrize(("privacy", "expected"), [("none", (2 / 7, 7)), ("secure-aggregation", (0.286, 1))])
def test_scores(privacy, expected):
    assert tuple(disclose_scores(run_spec(privacy=privacy), Evaluation({"accuracy": 2 / 7}), 7).values()) == expected


@pytest.mark.parametrize("by_class", [False, True])
@pytest.mark.parametrize("privacy", [name for name in spec.PRIVACY if name != "dp-examples"])  # it has no scores
def test_counts_by_class_need_the_owners_consent_and_never_leave_under_secure_aggregation(privacy, by_class):
    sent = disclose_scores(run_spec(privacy=privacy), evaluate([[4, 2], [0, 1]]), 7, by_class=by_class)
    if privacy == "secure-aggregation":
        assert sent == {"accuracy": 0.714, "loss": 1.0, "balanced-accuracy": 0.833, "num-examples": 1}
    else:
        assert sent.keys() == {"accuracy", "loss", "balanced-accuracy", "num-examples", "sums"} | (
            {"confusion"} if by_class else set()
        )
        assert sent["sums"] == [7, 7, 5, 7, 5, 5], "they follow from the accuracy and the number of examples"
