"""The checks that every reader of a topic runs, and whose warnings its result carries.

A reader describes each topic that it reads as one value (`reads.py`), and passes those to `run_checks`
(`checklist.py`). It runs a client's query through `widening.py`, which repeats the query if a
warning has shown that a guessed attribute must be wider.
"""
