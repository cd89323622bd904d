"""What expressions mean: one table of functions, their types, and the columns behind them (docs/decisions/0158)."""
