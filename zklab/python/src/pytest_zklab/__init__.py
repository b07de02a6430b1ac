"""pytest fixture for a local ZooKeeper ensemble with fault injection."""

from .lab import Fault, Lab, LabError

__all__ = ["Fault", "Lab", "LabError"]
