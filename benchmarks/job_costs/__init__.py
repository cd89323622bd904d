"""The benchmark `job_costs`, and the program that it runs with each version."""
