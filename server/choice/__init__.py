"""Model selection: the stages that decide which model a run keeps."""
