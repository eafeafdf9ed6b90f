"""A NeuroFed worker is a Flower client that owns one `CoreGroup`: an emulated chip with FP, BP and WG engines.

    Flower message → mods → handler → Trainer → CoreGroup.train_step → counts and modelled cost

`Trainers` creates the `Trainer` and its `CoreGroup` with the first task of a run, and keeps them between rounds. The
same app runs in NeuroFed's own worker, in the simulator, and on Flower's own runtimes.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from flwr.clientapp import ClientApp
from flwr.clientapp.typing import Mod

from neurofed.options.spec import DEFAULT_CHIP
from neurofed.transport.record_names import CLASS_LISTS, FROZEN_PIECE, NODE_NAME, SUMS
from worker.handlers.classes import report_class_list
from worker.handlers.evaluation import evaluate
from worker.handlers.naming import report_name
from worker.handlers.sums import add_up
from worker.handlers.trainers import ModelCallback, Trainers, ignore_model
from worker.handlers.training import train
from worker.link.frozen_files_app import receive_piece, require_frozen_files
from worker.mods.codec import apply_codec
from worker.mods.masking import mask_model, mask_sums
from worker.mods.plain_flower import adapt_plain_flower
from worker.mods.privacy import guard_paths, guard_privacy, hide_errors, working_on
from worker.mods.trained_code import use_trained_code
from worker.mods.unchanged import leave_out_unchanged
from worker.mods.version import check_version
from worker.privacy.app import PrivateTasks
from worker.privacy.secagg_app import add_secagg_queries
from worker.trainer import ProgressCallback
from workloads.pretrained.progress import FeatureCallback


def build_app(
    report: ProgressCallback = lambda _done, _steps, _metrics: None,
    chip_name: str = DEFAULT_CHIP,
    on_model: ModelCallback = ignore_model,
    report_features: FeatureCallback = lambda _position: None,
    first_mods: Sequence[Mod] = (),
) -> ClientApp:
    """Create the ClientApp.

    Args:
        report: called after each training step.
        chip_name: the chip to emulate if the run does not name one.
        on_model: called with each global model, before the work on it.
        report_features: called while a task computes features.
        first_mods: they see each task before all other mods.
    """
    trainers = Trainers(chip_name)  # each owns one CoreGroup
    noisy_tasks = PrivateTasks(trainers.get, partial(working_on, report_features))
    guards: list[Mod] = [partial(guard_privacy, noisy_tasks.forget), guard_paths, partial(hide_errors, report_features)]
    app = ClientApp(mods=[*first_mods, use_trained_code, *guards])

    model_mods: list[Mod] = [partial(adapt_plain_flower, trainers), partial(apply_codec, trainers)]
    app.train(mods=[*model_mods, leave_out_unchanged, mask_model])(partial(train, trainers, on_model, report))
    app.evaluate(mods=model_mods)(partial(evaluate, trainers, on_model))
    app.query(SUMS, mods=[mask_sums])(partial(add_up, trainers, report))

    app.query(CLASS_LISTS)(report_class_list)
    app.query(FROZEN_PIECE)(receive_piece)
    app.query(NODE_NAME)(report_name)
    add_secagg_queries(app)
    noisy_tasks.add_to(app)
    return app


app = build_app(first_mods=[require_frozen_files, check_version])
"""The app for Flower's engines."""
