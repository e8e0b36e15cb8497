# A user of the cluster from three.yaml. Add `auth: {}` to that cluster's spec first.
# The operator stores the user's token in the Secret `web`.
apiVersion: oarlock.dev/v1alpha1
kind: RaftUser
metadata:
  name: web
spec:
  cluster:
    name: three
  read: [app/]
  write: [app/web/]
