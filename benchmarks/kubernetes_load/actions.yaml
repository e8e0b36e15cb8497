# record.py sends these requests to kube-apiserver, in place of the kubelet, the scheduler and the controllers.
# The objects are examples: a cloud node with ten images, and a Deployment's Pod with one container.
create node:
  request: POST /api/v1/nodes?fieldManager=kubelet
  body:
    metadata:
      name: node-00001
      annotations: {node.alpha.kubernetes.io/ttl: "300", volumes.kubernetes.io/controller-managed-attach-detach: "true"}
      labels: {kubernetes.io/arch: amd64, kubernetes.io/os: linux, kubernetes.io/hostname: node-00001,
        node.kubernetes.io/instance-type: standard-8, topology.kubernetes.io/region: west, topology.kubernetes.io/zone: west-a}
    spec: {podCIDR: 10.64.1.0/24, providerID: "cloud://project/west-a/node-00001"}
update node status:
  request: PATCH /api/v1/nodes/node-00001/status?fieldManager=kubelet
  body:
    status:
      capacity: &capacity {cpu: "8", memory: 32863276Ki, ephemeral-storage: 98831908Ki, hugepages-2Mi: "0", pods: "110"}
      allocatable: *capacity
      addresses: [{type: InternalIP, address: 10.40.0.1}, {type: Hostname, address: node-00001}]
      daemonEndpoints: {kubeletEndpoint: {Port: 10250}}
      conditions:
        - &pressure {type: MemoryPressure, status: "False", reason: KubeletHasSufficientMemory,
          message: kubelet has sufficient memory available, lastHeartbeatTime: &time "2026-01-01T00:00:00Z", lastTransitionTime: *time}
        - {<<: *pressure, type: DiskPressure}
        - {<<: *pressure, type: PIDPressure}
        - {<<: *pressure, type: Ready, status: "True", reason: KubeletReady}
      nodeInfo: {machineID: &uid 3f2b8c1e-5d4a-4e6f-9a7b-0c1d2e3f4a5b, systemUUID: *uid, bootID: *uid, kernelVersion: 6.12.0,
        osImage: Debian GNU/Linux 13, containerRuntimeVersion: "containerd://2.1.0", kubeletVersion: v1.36.3,
        operatingSystem: linux, architecture: amd64}
      images: [&image {sizeBytes: 100000000, names: [&tag "registry.example/team/web:1.2.3",
        &digest "registry.example/team/web@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"]},
        *image, *image, *image, *image, *image, *image, *image, *image, *image]
create node lease:
  request: POST /apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases?fieldManager=kubelet
  body:
    metadata: {name: node-00001, ownerReferences: [{apiVersion: v1, kind: Node, name: node-00001, uid: *uid}]}
    spec: &lease {holderIdentity: node-00001, leaseDurationSeconds: 40, renewTime: "2026-01-01T00:00:00.100000Z"}
renew node lease:
  request: PUT /apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node-00001?fieldManager=kubelet
  body:
    spec: {<<: *lease, renewTime: "2026-01-01T00:00:10.100000Z"}
create pod:
  request: POST /api/v1/namespaces/default/pods?fieldManager=kube-controller-manager
  body:
    metadata:
      name: &pod web-7d9c6b5f48-x2k4p
      generateName: web-7d9c6b5f48-
      labels: {app: web, pod-template-hash: 7d9c6b5f48}
      ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-7d9c6b5f48, uid: *uid, controller: true, blockOwnerDeletion: true}]
    spec:
      serviceAccountName: default
      containers:
        - name: web
          image: *tag
          ports: [{containerPort: 8080}]
          resources: &resources {requests: &requests {cpu: 100m, memory: 128Mi}}
          volumeMounts: &mounts [{name: kube-api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}]
      volumes:
        - name: kube-api-access
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
bind pod:
  request: POST /api/v1/namespaces/default/pods/web-7d9c6b5f48-x2k4p/binding
  body: {metadata: {name: *pod}, target: {kind: Node, name: node-00001}}
get pod: # The kubelet reads a Pod before each status update.
  request: GET /api/v1/namespaces/default/pods/web-7d9c6b5f48-x2k4p
update pod status:
  request: PATCH /api/v1/namespaces/default/pods/web-7d9c6b5f48-x2k4p/status?fieldManager=kubelet
  body:
    status:
      phase: Running
      startTime: *time
      hostIP: 10.40.0.1
      hostIPs: [{ip: 10.40.0.1}]
      podIP: 10.64.1.2
      podIPs: [{ip: 10.64.1.2}]
      conditions:
        - &ready {type: Ready, status: "True", lastTransitionTime: *time, observedGeneration: 1}
        - {<<: *ready, type: PodReadyToStartContainers}
        - {<<: *ready, type: Initialized}
        - {<<: *ready, type: ContainersReady}
      containerStatuses:
        - {name: web, image: *tag, imageID: *digest, ready: true, started: true, state: {running: {startedAt: *time}},
          containerID: "containerd://0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
          resources: *resources, allocatedResources: *requests, volumeMounts: *mounts}
create first event:
  request: &events POST /api/v1/namespaces/default/events?fieldManager=kubelet
  body: &event
    metadata: {generateName: web-7d9c6b5f48-x2k4p.18867251edf}
    involvedObject: {apiVersion: v1, kind: Pod, namespace: default, name: *pod, uid: *uid, fieldPath: "spec.containers{web}"}
    type: Normal
    reason: Pulled
    message: Container image "registry.example/team/web:1.2.3" already present on machine
    source: {component: kubelet, host: node-00001}
    reportingComponent: kubelet
    reportingInstance: node-00001
    firstTimestamp: *time
    lastTimestamp: *time
    count: 1
create event: {request: *events, body: *event}
list pods:
  request: GET /api/v1/pods?fieldSelector=spec.nodeName%3Dnode-00001
terminate pod:
  request: DELETE /api/v1/namespaces/default/pods/web-7d9c6b5f48-x2k4p
delete pod:
  request: DELETE /api/v1/namespaces/default/pods/web-7d9c6b5f48-x2k4p?gracePeriodSeconds=0
