"""Reads the labels, splits, groups and time ranges in tables, and in the exports of labelling tools."""
