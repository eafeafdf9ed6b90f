"""A package with the workload `hues`, which reads files and starts with a perfect model."""

PACKAGE = """from support.linear_plugin import ColourTask, Settings, read_colour
from workloads.plugin import Plugin
from workloads.prediction import FileInput

class Task(ColourTask):
    def file_input(self):
        return FileInput(self.classes, (".png",), lambda path: self.encode(read_colour(path)[None]))

WORKLOAD = Plugin("hues", "the mean colour of images", {"small": Settings(has_trained_start=True)}, "hues:Task")
"""


def install(site, source):
    (info := site / "hues-0.1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: hues\nVersion: 0.1\n")
    (info / "entry_points.txt").write_text("[neurofed.workloads]\nhues = hues:WORKLOAD\n")
    (site / "hues.py").write_text(source)
    return str(site)
