"""Reports the recent load of the whole cluster by caller and key prefix, for `GET /v1/load`."""
