"""The examples at the end of a command's help."""

from __future__ import annotations

from collections.abc import Mapping

EXAMPLES: Mapping[str, Mapping[str, str]] = {
    "run": {
        "Train on generated clips": "",
        "Train on your own files, after `neurofed data split photos parts`": "--data parts --run-id first",
        "Choose a workload, and change a setting": "--workload image-classification --set workload.lr=0.003",
        "Continue a run that was stopped": "--resume first --data parts",
    },
    "simulate": {
        "Select 10 of 100 clients in each round": "--clients 100 --per-round 10",
        "Give the clients non-IID data": "--clients 20 --set workload.partition=dirichlet",
    },
    "estimate": {"What 20 rounds with compressed updates cost": "--rounds 20 --codec int8"},
    "workloads": {"Explain the settings of a preset": "image-classification --preset pretrained"},
    "data": {
        "List the problems of a folder": "check photos --workload image-classification",
        "Make a data folder for each of three workers": "split photos parts --workers 3",
    },
    "predict": {
        "Classify the files of a folder": "new-photos --run first",
        "Classify files as they arrive, with an exported model": "--watch inbox --model first.safetensors",
        "Follow a webcam": "/dev/video0 --run first",
    },
    "evaluate": {"Score the best model, and see its mistakes": "test-photos --run first@best --html mistakes.html"},
    "upscale": {"Enlarge a photo four times": "photo.jpg -o large.png", "Double a folder": "photos --scale 2 -o large"},
    "compare": {
        "Compare two runs, and write an HTML page": "first second --html comparison.html",
        "Means over seeds, for a paper": "runs/alpha-* --latex table.tex --curves curves.svg",
    },
    "export": {
        "Take a model to another machine": "first --model first.safetensors",
        "Write it for ONNX Runtime": "first --model first.onnx",
    },
    "server": {
        "For workers on this machine, with the dashboard": "--http 127.0.0.1:8080",
        "For other machines, after `neurofed provision init`": "--listen 0.0.0.0:9050 --tls-dir pki/server",
    },
    "worker": {
        "Join an aggregator on this machine, with local data": "join 127.0.0.1:9050 --data camera=photos",
        "Join another machine with a token": "join agg.example:9050 --token-file board.token --tls-dir tls",
    },
    "submit": {
        "Train on the workers' photos": "--workload image-classification --preset pretrained --data camera",
        "Take the options from a file": "run.toml",
    },
    "invite": {
        "Add a board with its videos": "board-1 --data camera=/srv/camera --tls-dir pki/operator",
        "Upgrade the installed boards": "--upgrade --tls-dir pki/operator",
    },
    "profile": {"Compare two chips on a network": "resnet18 --chip core20_28nm,core32_28nm"},
    "provision": {
        "Create the certificates of a federation": "init pki --host agg.example",
        "Then a join token for each board": "token pki board-1",
    },
}  # fmt: skip
"""The arguments of each example by its purpose, for each main command."""


def format_examples(command: str) -> str | None:
    """The epilog of a command; None if it has no examples."""
    examples = EXAMPLES.get(command, {})
    lines = [f"  # {purpose}\n  neurofed {command} {arguments}".rstrip() for purpose, arguments in examples.items()]
    return "\n".join(["\b", "Examples:", *lines]) if lines else None
