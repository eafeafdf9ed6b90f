"""Which kinds of networks of other libraries convert with equal outputs."""
