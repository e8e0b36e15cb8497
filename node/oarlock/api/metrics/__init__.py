"""Declares the metrics that a member computes during a scrape. See `oarlock.base.metric_declarations`."""
