"""Stores backups and archives in a directory or in an S3 bucket. Only `bucket` needs the package obstore."""
