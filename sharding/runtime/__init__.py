"""Runtime utilities of a node: RPC, the cluster clock, histograms and subprocess jobs."""
