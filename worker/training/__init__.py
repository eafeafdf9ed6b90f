"""The parts of local training and scoring that the trainer and the handlers use."""
