"""Small trees in the published layouts of UCF101 and HMDB51."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

UCF_CLASSES = ("Rowing", "Skiing")


def write_name(path: Path) -> None:
    """A file that can be listed, but not decoded."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(path.name)


def list_ucf_clips(groups: int = 6) -> list[str]:
    """Two clips of each group of each class."""
    return [
        f"{name}/v_{name}_g{group:02}_c{number:02}.avi"
        for name in UCF_CLASSES
        for group in range(1, groups + 1)
        for number in (1, 2)
    ]


def write_ucf101(folder: Path, groups: int = 6, write: Callable[[Path], None] = write_name) -> None:
    """Fold K tests on the groups 2K - 1 and 2K."""
    lists = {"classInd": [f"{number} {name}" for number, name in enumerate(UCF_CLASSES, 1)]}
    for clip in list_ucf_clips(groups):
        write(folder / "UCF-101" / clip)
        for fold in (1, 2, 3):
            if (int(clip[-10:-8]) + 1) // 2 == fold:
                lists.setdefault(f"testlist0{fold}", []).append(clip)
            else:
                lists.setdefault(f"trainlist0{fold}", []).append(f"{clip} {UCF_CLASSES.index(clip.split('/')[0]) + 1}")
    (folder / "ucfTrainTestlist").mkdir()
    for name, lines in lists.items():
        (folder / "ucfTrainTestlist" / f"{name}.txt").write_bytes("".join(f"{line}\r\n" for line in lines).encode())


def write_hmdb51(folder: Path) -> None:
    """Each fold leaves one film of each class out, and tests on another."""
    (folder / "testTrainMulti_7030_splits").mkdir(parents=True)
    for name in ("brush_hair", "wave"):
        clips = [
            (film, f"Film_#{film}_(2)_{name}_u_nm_np1_fr_med_{number}.avi") for film in range(6) for number in (0, 1)
        ]
        for _, clip in clips:
            write_name(folder / name / clip)
        for fold in (1, 2, 3):
            flags = {fold: 2, fold + 1: 0}
            lines = "".join(f"{clip} {flags.get(film, 1)} \n" for film, clip in clips)
            (folder / "testTrainMulti_7030_splits" / f"{name}_test_split{fold}.txt").write_text(lines)
