"""Writes Apache Iceberg tables whose data files are a stream's runs (its Parquet files).

`tables` brings a table of an outside catalog up to date, for `timesplit export iceberg`. `catalogs` opens that catalog,
`data_files` links or copies the runs, `uploaded_runs` reads those in the bucket, and `cleanup` deletes the files
that no snapshot needs.

`table_job` writes the next version of the table of a topic with `iceberg.enable`. It runs in a `worker` process, and
reaches the bucket through the node (`node_files`).

Both use the other modules: `run_files` opens runs, `columns` and `schemas` map their columns to Iceberg's,
`hidden_rows` selects the rows to leave out, `progress` distinguishes new rows from exported ones, `changes` divides a
change into snapshots, and `snapshots` writes the manifests. Only this package imports pyiceberg, which the extra
`iceberg` installs.
"""
