apiVersion: 1
providers:
  - name: Oarlock
    type: file
    options:
      path: /etc/oarlock/dashboards
