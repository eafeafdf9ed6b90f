"""The schedule of a batch on a chip's cores: when each engine works on which task, and what it waits for."""

from neuro_engine.schedule.plots import chrome_trace, gantt_svg
from neuro_engine.schedule.result import Lane, Schedule, Stall, TaskEvent
from neuro_engine.schedule.scaling import ScalingResult, simulate_scaling
from neuro_engine.schedule.simulate import schedule

__all__ = [
    "Lane",
    "ScalingResult",
    "Schedule",
    "Stall",
    "TaskEvent",
    "chrome_trace",
    "gantt_svg",
    "schedule",
    "simulate_scaling",
]
