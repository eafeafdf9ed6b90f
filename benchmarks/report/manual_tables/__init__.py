"""Writes the result tables of the manual from `benchmarks/results`. It measures nothing, and needs no torch.

To add a table, write a function that returns a `ResultTable`, and name it in `pages.TABLES`. Then put the two lines
`<!-- table: NAME -->` and `<!-- end -->` into a page, and run `make report`.
"""
