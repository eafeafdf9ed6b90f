"""The setting `streams=motion`: a published network classifies the motion stream alone."""
