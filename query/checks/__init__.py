"""The checks that every reader of a topic runs, and whose warnings its result carries."""
