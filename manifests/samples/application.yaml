# An application for the cluster from three.yaml. The operator stores the RaftUser's credentials in the Secret `web`.
apiVersion: oarlock.dev/v1alpha1
kind: RaftUser
metadata:
  name: web
spec:
  cluster:
    name: three
  read: [app/]
  write: [app/]
  lock: [locks/]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      containers:
        - name: web
          image: localhost/oarlock/node:0.8.0 # Use any image that has the Python client.
          command:
            - python
            - -uc
            - |
              import time
              from oarlock.client import Client

              with Client() as store:  # The Secret has the endpoint, the CA and the token.
                  while True:
                      with store.lock("locks/web", ttl=10) as lock:  # Only one Pod at a time enters.
                          store.put("app/heartbeat", time.ctime(), fence=lock)
                      time.sleep(1)
          volumeMounts:
            - {name: oarlock, mountPath: /var/run/secrets/oarlock, readOnly: true}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 1
      volumes:
        - name: oarlock
          secret: {secretName: web}
