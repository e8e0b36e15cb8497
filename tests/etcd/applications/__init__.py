"""Runs the applications of docs/etcd/clients.md. No file is named test_*.py, so CI runs none of them."""
