"""The handlers of the worker's ClientApp. They get and return plain models; `worker.mods` do the rest."""
