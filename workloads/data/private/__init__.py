"""A worker's private folder of examples. Plug-ins import the public names from `workloads.own_data`."""
