"""The preset `loose`: temporal attention over the windows of clips in which only a part tells the class."""
