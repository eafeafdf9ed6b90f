"""Networks with integer spikes and one time step: the fast one, and the conversion of IMDN."""
