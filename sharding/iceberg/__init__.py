"""The Iceberg tables of topics with `iceberg.enable`, whose data files are the uploaded runs."""
