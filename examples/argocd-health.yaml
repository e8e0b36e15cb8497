# Argo CD health checks for Oarlock's custom resources. This file is a patch, not a complete manifest:
#
#   kubectl -n argocd patch configmap argocd-cm --type=merge --patch-file examples/argocd-health.yaml
data:
  resource.customizations.health.oarlock.dev_RaftCluster: &check |
    if obj.status == nil or obj.status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "The operator has not processed the spec yet."}
    end
    local conditions = obj.status.conditions or {}
    local message = conditions[1] and conditions[1].message or ""
    for _, condition in ipairs(conditions) do
      if condition.status == "True" then
        if condition.type == "Stalled" then
          return {status = "Degraded", message = condition.message}
        elseif condition.type == "Reconciling" then
          return {status = "Progressing", message = condition.message}
        elseif condition.type == "Degraded" then
          message = condition.message
        end
      end
    end
    return {status = "Healthy", message = message}
  resource.customizations.health.oarlock.dev_RaftUser: *check
  resource.customizations.health.oarlock.dev_RaftBackup: *check
  resource.customizations.health.oarlock.dev_RaftBackupSchedule: *check
