# Generated from the Helm chart by deploy/kubernetes/generate. Apply with `kubectl apply -f`.
---
# Source: holdfast/templates/10-driver.yaml
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: holdfast-controller
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
value: 1000000000
description: Schedules Holdfast's controllers before the workloads that use its volumes.

---
# Source: holdfast/templates/10-driver.yaml
apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-system
  # Storage needs devices and mounts; see the comments at each securityContext.
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0", pod-security.kubernetes.io/enforce: privileged}
---
# Source: holdfast/templates/40-controller.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  # Allows draining one node while another is down.
  maxUnavailable: "50%"
  # Controllers that do not work must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
---
# Source: holdfast/templates/30-node.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-pools
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
data:
  pools.json: |
    {"default":[{"file":"pool","size":"20Gi"}],"nodes":{},"zones":{}}
---
# Source: holdfast/templates/40-controller.yaml
# The controllers publish the CA's fingerprint here. A node whose certificate is from another CA
# requests a new one.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-ca
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
---
# Source: holdfast/templates/42-guard.yaml
# The controllers record here which nodes have been drained.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-guard
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
---
# Source: holdfast/templates/10-driver.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-replicated
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: csi.holdfast.dev
parameters:
  repl: "2"
mountOptions: [nodev, nosuid]
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
# Source: holdfast/templates/10-driver.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-single
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
  annotations: {storageclass.kubernetes.io/is-default-class: "false"}
provisioner: csi.holdfast.dev
parameters:
  repl: "1"
mountOptions: [nodev, nosuid]
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuptargets.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  group: holdfast.dev
  scope: Cluster
  names: {kind: BackupTarget, plural: backuptargets}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: URL, type: string, jsonPath: .spec.url}
    - {name: State, type: string, jsonPath: .status.state}
    - {name: Last test, type: date, jsonPath: .status.lastProbeTime}
    - {name: Last verified, type: date, jsonPath: .status.lastVerifiedTime}
    - {name: Append only, type: boolean, jsonPath: .status.appendOnly, priority: 1}
    - {name: Error, type: string, jsonPath: .status.error}
    schema:
      openAPIV3Schema:
        description: A restic repository in S3 or in a directory. Deleting this object deletes no backup.
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [secretName]
            x-kubernetes-validations: [{rule: has(self.url) != has(self.directory), message: set either url or directory}]
            properties:
              url: {type: string, pattern: "^s3:(https?://[^/]+/|//)[^/]+", description: "s3:https://HOST/BUCKET/PREFIX"}
              directory:
                description: A volume as in a pod, which user 65532 may write.
                type: object
                minProperties: 1
                maxProperties: 1
                properties:
                  nfs: {type: object, required: [server, path], properties: {server: {type: string}, path: {type: string, pattern: ^/}}}
                  persistentVolumeClaim: {type: object, required: [claimName], properties: {claimName: {type: string, minLength: 1}}}
              restoreNamespaceSelector:
                description: The labels of the namespaces whose BackupSources may restore from it. All namespaces if empty.
                type: object
                properties:
                  matchLabels: {type: object, additionalProperties: {type: string}}
                  matchExpressions:
                    type: array
                    items:
                      type: object
                      required: [key, operator]
                      properties:
                        key: {type: string}
                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                        values: {type: array, items: {type: string}}
              secretName:
                description: A Secret in Holdfast's namespace with `key`, and for S3 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                type: string
                pattern: ^[a-z0-9][-.a-z0-9]*$
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backupschedules.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  group: holdfast.dev
  scope: Cluster
  names: {kind: BackupSchedule, plural: backupschedules}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Schedule, type: string, jsonPath: .spec.schedule}
    - {name: Time zone, type: string, jsonPath: .spec.timeZone, priority: 1}
    - {name: State, type: string, jsonPath: .status.state}
    - {name: Last run, type: date, jsonPath: .status.startTime, priority: 1}
    - {name: Last success, type: date, jsonPath: .status.lastSuccessTime}
    - {name: Last verified, type: date, jsonPath: .status.lastVerifiedTime, priority: 1}
    # kubectl cannot show a date in the future as an age.
    - {name: Next run, type: string, jsonPath: .status.nextTime}
    - {name: Progress, type: string, jsonPath: .status.progress}
    - {name: Error, type: string, jsonPath: .status.error}
    - {name: Warning, type: string, jsonPath: .status.warning}
    schema:
      openAPIV3Schema:
        description: Takes backups of claims. It also runs when it is created or changed, and when its annotation holdfast.dev/run-now gets a new value.
        type: object
        required: [spec]
        properties:
          metadata: {type: object, properties: {name: {type: string, maxLength: 63}}}
          spec:
            type: object
            required: [schedule, target]
            properties:
              target: {type: string, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The name of a BackupTarget.}
              bandwidthLimit: {type: string, pattern: "^[1-9][0-9]{0,5}(Ki|Mi|Gi)$", description: The most that is read per second for each group of claims.}
              concurrency: {type: integer, minimum: 1, maximum: 32, description: How many groups of claims are backed up at a time. 3 if absent.}
              schedule: {type: string, pattern: '^(@(hourly|daily|weekly|monthly)|\S+( +\S+){4})$', description: A cron line.}
              timeZone: {type: string, description: "That of the cron line, such as Europe/Berlin. UTC if absent."}
              suspend: {type: boolean}
              namespaces: {type: array, items: {type: string}, description: All if empty.}
              selector:
                description: The labels of the claims. All claims if empty.
                type: object
                properties:
                  matchLabels: {type: object, additionalProperties: {type: string}}
                  matchExpressions:
                    type: array
                    items:
                      type: object
                      required: [key, operator]
                      properties:
                        key: {type: string}
                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                        values: {type: array, items: {type: string}}
              retention:
                description: What either rule keeps of a volume stays. Without it, nothing is deleted.
                type: object
                minProperties: 1
                properties:
                  keepLast: {type: integer, minimum: 1}
                  keepWithin: {type: string, pattern: "^[0-9]{1,6}[mhdw]$", description: "Counted back from the newest, such as 30d."}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: snapshotschedules.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  group: holdfast.dev
  scope: Cluster
  names: {kind: SnapshotSchedule, plural: snapshotschedules}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Schedule, type: string, jsonPath: .spec.schedule}
    - {name: Time zone, type: string, jsonPath: .spec.timeZone, priority: 1}
    - {name: State, type: string, jsonPath: .status.state}
    - {name: Last run, type: date, jsonPath: .status.startTime, priority: 1}
    - {name: Last success, type: date, jsonPath: .status.lastSuccessTime}
    # kubectl cannot show a date in the future as an age.
    - {name: Next run, type: string, jsonPath: .status.nextTime}
    - {name: Progress, type: string, jsonPath: .status.progress}
    - {name: Error, type: string, jsonPath: .status.error}
    - {name: Warning, type: string, jsonPath: .status.warning}
    schema:
      openAPIV3Schema:
        description: Takes snapshots of claims. It also runs when it is created or changed, and when its annotation holdfast.dev/run-now gets a new value.
        type: object
        required: [spec]
        properties:
          metadata: {type: object, properties: {name: {type: string, maxLength: 63}}}
          spec:
            type: object
            required: [schedule, retention]
            properties:
              keepAfterDeletion: {type: string, pattern: "^[0-9]{1,6}[mhdw]$", description: "How long the snapshots outlive their volume, such as 7d. Forever if absent."}
              schedule: {type: string, pattern: '^(@(hourly|daily|weekly|monthly)|\S+( +\S+){4})$', description: A cron line.}
              timeZone: {type: string, description: "That of the cron line, such as Europe/Berlin. UTC if absent."}
              suspend: {type: boolean}
              namespaces: {type: array, items: {type: string}, description: All if empty.}
              selector:
                description: The labels of the claims. All claims if empty.
                type: object
                properties:
                  matchLabels: {type: object, additionalProperties: {type: string}}
                  matchExpressions:
                    type: array
                    items:
                      type: object
                      required: [key, operator]
                      properties:
                        key: {type: string}
                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                        values: {type: array, items: {type: string}}
              retention:
                description: What either rule keeps of a volume stays.
                type: object
                minProperties: 1
                properties:
                  keepLast: {type: integer, minimum: 1}
                  keepWithin: {type: string, pattern: "^[0-9]{1,6}[mhdw]$", description: "Counted back from the newest, such as 30d."}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backupsources.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  group: holdfast.dev
  scope: Namespaced
  names: {kind: BackupSource, plural: backupsources}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        description: >-
          The dataSourceRef of a claim that is restored from a backup of the same namespace. A claim without a backup starts empty,
          unless the source names another claim, a backup or a cluster.
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [target]
            properties:
              target: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The name of a BackupTarget.}
              claim: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The claim that was backed up. The new claim's name if absent.}
              backup: {type: string, pattern: "^[0-9a-f]{8,64}$", description: The id of a backup. The newest if absent.}
              cluster: {type: string, pattern: "^(unknown|[-0-9a-f]{8,36})$", description: "The cluster that has taken it, if several use the target."}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuprestores.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  group: holdfast.dev
  scope: Cluster
  names: {kind: BackupRestore, plural: backuprestores}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Into, type: string, jsonPath: .spec.into}
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Message, type: string, jsonPath: .status.message}
    - {name: Error, type: string, jsonPath: .status.error}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        description: Restores a claim once, into any namespace. A user who may create it can read all backups.
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [target, claim, into]
            x-kubernetes-validations: [{rule: self == oldSelf, message: a restore cannot be changed; create another}]
            properties:
              target: {type: string, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The name of a BackupTarget.}
              claim: {type: string, pattern: "^[a-z0-9][-a-z0-9]*/[a-z0-9][-.a-z0-9]*$", description: NAMESPACE/NAME of the claim that was backed up.}
              backup: {type: string, pattern: "^[0-9a-f]{8,64}$", description: The id of a backup. The newest if absent.}
              cluster: {type: string, pattern: "^(unknown|[-0-9a-f]{8,36})$", description: "The cluster that has taken it, if several use the target."}
              into: {type: string, pattern: "^[a-z0-9][-a-z0-9]*/[a-z0-9][-.a-z0-9]*$", description: NAMESPACE/NAME of the claim that gets the data.}
              inPlace: {type: boolean, description: "If that claim exists, replace its volume. The old one is kept under another claim."}
              allowVolumeModeChange: {type: boolean, description: "The backup of a raw block volume may go into a claim that nodes mount."}
              storageClassName: {type: string, pattern: "^[a-z0-9][-.a-z0-9]*$", description: Of a new claim. That of the original if absent.}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuplistings.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  group: holdfast.dev
  scope: Cluster
  names: {kind: BackupListing, plural: backuplistings}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    additionalPrinterColumns:
    - {name: Target, type: string, jsonPath: .target}
    - {name: Claim, type: string, jsonPath: .claim}
    - {name: Backups, type: integer, jsonPath: .count}
    - {name: Newest, type: date, jsonPath: ".backups[0].time"}
    - {name: ID, type: string, jsonPath: ".backups[0].id"}
    schema:
      openAPIV3Schema:
        description: The backups of one claim in one target, for display. Changing or deleting this object does nothing to them.
        type: object
        properties:
          target: {type: string}
          claim: {type: string, description: "NAMESPACE/NAME, or the name of a volume that had no claim."}
          count: {type: integer}
          backups:
            description: The newest 2,000, newest first.
            type: array
            items:
              type: object
              properties:
                id: {type: string}
                time: {type: string, description: When its snapshot was taken.}
                sizeBytes: {type: integer, description: Of the volume.}
                dataBytes: {type: integer, description: "What a restore writes, before compression and deduplication."}
                schedule: {type: string}
                cluster: {type: string}
                verifiedTime: {type: string, description: All its data have been read from the target since then.}
                misdated: {type: boolean, description: Its time contradicts its place in the order.}
                damaged: {type: boolean, description: Some of its data are damaged or missing in the target.}
                lostBlocks: {type: integer, description: Blocks of 4 KiB that no replica could read.}
---
# Source: holdfast/templates/20-rbac.yaml
# A node requests its certificate with a CertificateSigningRequest, in which the API server records
# the requester.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-node
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
---
# Source: holdfast/templates/20-rbac.yaml
# The controllers may sign node certificates only.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-ca
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get, list, watch]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [patch]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [holdfast.dev/node], verbs: [approve, sign]}
---
# Source: holdfast/templates/20-rbac.yaml
# The failover controller watches nodes and volumes, taints down nodes, deletes their pods, and
# emits Events. The admission webhook watches pods and adds its certificate to its own
# configuration.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, watch, delete]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list, watch, patch]}
# To report volume health in the status of claims.
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [holdfast-placement], verbs: [get, patch]}
---
# Source: holdfast/templates/20-rbac.yaml
# csi-provisioner and csi-resizer: the permissions that their documentation lists for drivers
# without attachment.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-provisioner
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [update, patch]}
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
---
# Source: holdfast/templates/45-web.yaml
# The controllers authenticate and authorize the users of the web UI through the API server.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-web
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
---
# Source: holdfast/templates/45-web.yaml
# Bind this role to users who may view the web UI. It shows the claims of all namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-viewer
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view]}
---
# Source: holdfast/templates/45-web.yaml
# Bind this role to users who may also perform actions. Claims and snapshots are created and
# expanded with the user's own token.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [holdfast.dev], resources: [clusters], verbs: [view, operate]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, create, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [create]}

---
# Source: holdfast/templates/80-backups.yaml
# The controllers run the schedules. A restore goes through a temporary claim.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-backups
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [holdfast.dev], resources: [backuptargets], verbs: [get, list, watch]}
- {apiGroups: [holdfast.dev], resources: [backupschedules, snapshotschedules, backupsources], verbs: [list, watch]}
- {apiGroups: [holdfast.dev], resources: [backuptargets/status, backupschedules/status, snapshotschedules/status], verbs: [patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, delete]}
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
- {apiGroups: [holdfast.dev], resources: [backuprestores], verbs: [list, watch]}
- {apiGroups: [holdfast.dev], resources: [backuprestores/status], verbs: [patch]}
- {apiGroups: [holdfast.dev], resources: [backuplistings], verbs: [list, create, patch, delete]}
---
# Source: holdfast/templates/80-backups.yaml
# Bind this role to operators who may also back up and restore in the web UI. They can then change the retention of schedules, and
# restore any claim into any namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-backup-operator
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [holdfast.dev], resources: [backupschedules], verbs: [patch]}
- {apiGroups: [holdfast.dev], resources: [backuprestores], verbs: [create]}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-node
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: holdfast-system}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-ca
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-ca}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-failover
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-failover}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-provisioner
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-provisioner}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Source: holdfast/templates/45-web.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-web
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-web}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-backups
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-backups}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Source: holdfast/templates/20-rbac.yaml
# A node uses the registry, in which nodes agree on their IDs and the initial voters, and reads the
# CA's fingerprint and the number of nodes. RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca], verbs: [get]}
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [holdfast-node], verbs: [get]}
---
# Source: holdfast/templates/20-rbac.yaml
# Namespaced permissions. The sidecars elect leaders, and csi-provisioner publishes capacity objects
# owned by its Deployment. The CA keeps its key in one Secret and Prometheus' certificate in
# another, and reads the cluster ID from the registry. RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get]}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-ca, holdfast-metrics], verbs: [get, update]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-registry], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-ca], verbs: [get, patch]}
---
# Source: holdfast/templates/42-guard.yaml
# RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-guard
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [""], resources: [podtemplates], resourceNames: [holdfast-guard], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-guard], verbs: [get, patch]}
- {apiGroups: [""], resources: [pods], verbs: [create]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, create]}
---
# Source: holdfast/templates/80-backups.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-backups
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
rules:
- {apiGroups: [batch], resources: [jobs], verbs: [list, create, delete]}
- {apiGroups: [""], resources: [podtemplates], resourceNames: [holdfast-mover], verbs: [get]}
# A mover's result is in its log. Events say why its pod was refused.
- {apiGroups: [""], resources: [pods/log], verbs: [get]}
- {apiGroups: [""], resources: [events], verbs: [list]}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-node}
subjects:
- {kind: ServiceAccount, name: holdfast-node, namespace: holdfast-system}
---
# Source: holdfast/templates/20-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-controller}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}

---
# Source: holdfast/templates/42-guard.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-guard
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-guard}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}

---
# Source: holdfast/templates/80-backups.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-backups
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-backups}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: holdfast-system}
---
# Source: holdfast/templates/40-controller.yaml
# The admission webhook, which places new pods near their volumes.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-placement
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  ports:
  - {name: webhook, port: 443, targetPort: placement}
  # A guard is ready only while it reaches this port. A manifest without drain protection removes the port, so that the guards fail open.
  - {name: guard, port: 7430, targetPort: placement}
---
# Source: holdfast/templates/45-web.yaml
# The web UI over TLS. It is available once a Secret holdfast-web of type kubernetes.io/tls exists
# (docs/web.md).
apiVersion: v1
kind: Service
metadata:
  name: holdfast-web
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}
  # Each controller keeps its own history of volume statistics.
  sessionAffinity: ClientIP
  ports: [{name: https, port: 443, targetPort: web, appProtocol: https}]
---
# Source: holdfast/templates/30-node.yaml
# The fd store keeps kernel devices open. It has its own pod, so that volumes stay usable while the
# replicator's pod is replaced. docs/upgrade.md says how to update it.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-devices
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0", app.kubernetes.io/component: devices}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: devices}}
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"devices","app.kubernetes.io/name":"holdfast"}
      annotations: {}
    spec:
      priorityClassName: "system-node-critical"
      imagePullSecrets: []
      nodeSelector: {"kubernetes.io/os":"linux"}
      tolerations: [{"operator":"Exists"},{"key":"holdfast.dev/fenced","operator":"Exists"}]
      automountServiceAccountToken: false
      containers:
      - name: fd-store
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/fd-store, --socket, /var/lib/holdfast/fd-store.sock, --grace-seconds, "120"]
        # Needed to detach loop devices and to unmount on the host.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {"requests":{"cpu":"1m","memory":"8Mi"}}
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
      volumes:
      - {name: directory, hostPath: {path: /var/lib/holdfast, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
---
# Source: holdfast/templates/30-node.yaml
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-node
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0", app.kubernetes.io/component: node}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: node}}
  # One node at a time. A node's pod becomes ready only when its replicas are in sync again.
  # With maxSurge, the new pod starts beside the old one, and holdfast-handover lets it take the daemons over.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"node","app.kubernetes.io/name":"holdfast"}
      # The checksum restarts the pods when the pools change.
      annotations: {"checksum/pools":"3c43370578ac4af92b84156fb123c151569707d5a595d5b064a15927bce75d95"}
    spec:
      serviceAccountName: holdfast-node
      priorityClassName: "system-node-critical"
      imagePullSecrets: []
      nodeSelector: {"kubernetes.io/os":"linux"}
      tolerations: [{"operator":"Exists"},{"key":"holdfast.dev/fenced","operator":"Exists"}]
      # Needed to identify a process that keeps a volume busy.
      hostPID: true
      # Replicas need addresses that outlive a pod and work while the pod network is down.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: 30
      initContainers:
      - name: join
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/holdfast-join, --directory, /var/lib/holdfast, --kubelet-directory, /var/lib/kubelet, --frontend, auto]
        args: [--pod-directory, /config]
        env: &node
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - &pod {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        # Needed to open the pool's device.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {"requests":{"cpu":"500m","memory":"256Mi"}}
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast}
        - {name: dev, mountPath: /dev}
        - &config {name: config, mountPath: /config}
        - {name: pools, mountPath: /etc/holdfast, readOnly: true}
      containers:
      - name: replicator
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/holdfast-handover, replicator, "--", /usr/bin/replicator, --config, /config/replicator.toml, --frontend, auto, --log, "info"]
        args:
        - --link-timeout-seconds=2
        - --node-timeout-seconds=3
        - --disk-timeout-seconds=6
        - --reconnect-timeout-seconds=10
        - --io-timeout-seconds=300
        - --rebalance-pools=true
        - --rebalance-locality=true
        - --rebalance-after-seconds=300
        - --finalize-after-seconds=600
        - --buffer-mib=96
        # With these, `kubectl exec … -- holdfast cluster status` connects to this node.
        env:
        - {name: HOLDFAST_ENDPOINTS, value: "unix:///var/lib/holdfast/control.sock"}
        - {name: HOLDFAST_CREDENTIALS, value: "/var/lib/holdfast/credentials.pem"}
        - *pod
        # Needed for /dev/fuse, loop devices, mounts and io_uring; no smaller set of privileges covers them all.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {"requests":{"cpu":"500m","memory":"256Mi"}}
        # A rolling update proceeds only when this node's replicas are in sync. This is not a readinessProbe, because Kubernetes replaces all unready pods at once regardless of maxUnavailable, and pods could be unready just because they wait for another node that stays down.
        startupProbe:
          exec: {command: [/usr/bin/holdfast-handover, --probe, replicator, "--", /usr/bin/holdfast, --timeout, "4", node, ready]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: Bidirectional}
        - {name: dev, mountPath: /dev}
        - *config
      - name: csi-node
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        # --alpha enables the volume health calls, which kubelet uses from Kubernetes 1.37.
        command: [/usr/bin/holdfast-handover, csi-node, "--", /usr/bin/csi-node, --alpha=true, --config, /config/csi-node.toml, --log, "info"]
        args: [--endpoint, unix:///csi/csi.sock, --kubelet-dir, /var/lib/kubelet, --registration-dir, /registration]
        env: [*pod]
        # Needed for mounts that propagate to other pods.
        securityContext: {privileged: true, readOnlyRootFilesystem: true}
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
        startupProbe:
          exec: {command: [/usr/bin/holdfast-handover, --probe, csi-node, "--", /usr/bin/csi-node, --probe, --endpoint=unix:///csi/csi.sock]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 1000000
        # The probe also fails while Raft has no quorum, which a restart does not fix. Hence the high threshold: kubelet restarts a container that has run for 10 minutes without back-off.
        livenessProbe:
          exec: {command: [/usr/bin/csi-node, --probe, --endpoint=unix:///csi/csi.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: HostToContainer}
        - {name: dev, mountPath: /dev}
        - {name: socket, mountPath: /csi}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - *config
        - {name: tmp, mountPath: /tmp}
        - {name: registration, mountPath: /registration}
      - name: certificates
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command: [/usr/bin/holdfast-join, --directory, /var/lib/holdfast, --renew]
        env: *node
        # Runs as root without capabilities, to replace a root-owned file on the host.
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seLinuxOptions: {type: spc_t}}
        resources: {"requests":{"cpu":"1m","memory":"16Mi"}}
        volumeMounts:
        - {name: directory, mountPath: /var/lib/holdfast, mountPropagation: HostToContainer}
      volumes:
      - {name: directory, hostPath: {path: /var/lib/holdfast, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}
      # Without a type, so that the join container starts even with a wrong path, and can name the right one.
      - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/csi.holdfast.dev, type: DirectoryOrCreate}}
      - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry}}
      - {name: pools, configMap: {name: holdfast-pools}}
      # In memory, because the node's disk may be full.
      - {name: config, emptyDir: {medium: Memory}}
      - {name: tmp, emptyDir: {}}

---
# Source: holdfast/templates/40-controller.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-controller
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0", app.kubernetes.io/component: controller}
spec:
  replicas: 3
  selector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"controller","app.kubernetes.io/name":"holdfast"}
      annotations: {}
    spec:
      serviceAccountName: holdfast-controller
      priorityClassName: holdfast-controller
      imagePullSecrets: []
      # A controller needs a replicator on its own node.
      nodeSelector: {"kubernetes.io/os":"linux"}
      affinity: {}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      # Failover needs a controller on a surviving node, so a pod stays pending until it has a node of its own. Otherwise, on a new cluster, all of them would start on the first node that is ready.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [pod-template-hash]
        labelSelector: {matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: controller}}
      tolerations: [{"key":"node-role.kubernetes.io/control-plane","operator":"Exists"},{"key":"node-role.kubernetes.io/master","operator":"Exists"},{"key":"CriticalAddonsOnly","operator":"Exists"}]
      volumes:
      - {name: web-certificate, secret: {secretName: holdfast-web, optional: true}}
      containers:
      - name: controller
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command:
        - /usr/bin/holdfast-controller
        # All containers of a pod share /dev/shm. With an emptyDir, `kubectl drain` would require --delete-emptydir-data.
        - --endpoint=unix:///dev/shm/controller.sock
        - --csi-credentials=/dev/shm/csi.pem
        - --replicators=$(HOST_IP)
        - --ca-namespace=holdfast-system
        - --failover=on
        - --backups=on
        - --node-name=$(NODE_NAME)
        - --metrics=[::]:7427
        - --metrics-scheme=https
        - --placement=[::]:7430
        - --placement-name=holdfast-placement.holdfast-system.svc
        - --drain-protection=on
        # Plain HTTP, only for `kubectl port-forward`.
        - --web=127.0.0.1:7440
        - --web-tls=[::]:7443
        - --web-certificate=/etc/holdfast-web
        - --log=info
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        # No container of this pod needs access to the host.
        securityContext: &none {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
        ports: [{name: metrics, containerPort: 7427}, {name: placement, containerPort: 7430}, {name: web, containerPort: 7443}]
        volumeMounts: [{name: web-certificate, mountPath: /etc/holdfast-web, readOnly: true}]
        # The probe also fails while Raft has no quorum, which a restart does not fix. Hence the high threshold: kubelet restarts a container that has run for 10 minutes without back-off.
        livenessProbe:
          exec: {command: [/usr/bin/holdfast-controller, --probe, --endpoint=unix:///dev/shm/controller.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
      - name: csi-controller
        image: localhost/holdfast:0.3.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command:
        - /usr/bin/csi-controller
        - --endpoint=unix:///dev/shm/csi.sock
        - --replicators=$(HOST_IP)
        - --controller=unix:///dev/shm/controller.sock
        - --credentials=/dev/shm/csi.pem
        - --log=info
        env:
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        securityContext: *none
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
        livenessProbe:
          exec: {command: [/usr/bin/csi-controller, --probe, --endpoint=unix:///dev/shm/csi.sock]}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 63
      - name: provisioner
        image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
        imagePullPolicy: IfNotPresent
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # A claim should not wait for minutes after the cause of a failure has gone.
        - --retry-interval-max=30s
        - --feature-gates=Topology=true
        - --extra-create-metadata
        - --leader-election
        - --leader-election-namespace=holdfast-system
        - --enable-capacity
        - --capacity-ownerref-level=2
        # Each new volume updates one object per node and class. At the default of one per second, pods of a new class wait for minutes.
        - --kube-api-capacity-qps=20
        - --kube-api-capacity-burst=50
        env:
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        securityContext: *none
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
      - name: resizer
        image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
        imagePullPolicy: IfNotPresent
        args:
        - --csi-address=/dev/shm/csi.sock
        - --timeout=60s
        # Limits the back-off between retries, as for the provisioner.
        - --retry-interval-max=30s
        - --leader-election
        - --leader-election-namespace=holdfast-system
        - --handle-volume-inuse-error=false
        securityContext: *none
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}

---
# Source: holdfast/templates/40-controller.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: holdfast-placement
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
webhooks:
- name: placement.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # The webhook is optional: without an answer the pod is scheduled as usual.
  failurePolicy: Ignore
  timeoutSeconds: 1
  # Each holdfast-controller adds its own certificate to caBundle.
  clientConfig:
    service: {name: holdfast-placement, namespace: holdfast-system}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: has-a-claim
    expression: has(object.spec.volumes) && object.spec.volumes.exists(volume, has(volume.persistentVolumeClaim))
- name: drain.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: NoneOnDryRun
  # Without an answer, the guard's PodDisruptionBudget refuses the eviction for as long as any controller runs.
  failurePolicy: Ignore
  timeoutSeconds: 8
  clientConfig:
    service: {name: holdfast-placement, namespace: holdfast-system, path: /guard-eviction}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: "holdfast-system"}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods/eviction], operations: [CREATE], scope: Namespaced}
  matchConditions:
  - name: is-a-guard
    expression: request.name.startsWith("holdfast-guard-")
- name: guard.holdfast.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  # If the API server cannot reach the webhook, a guard could never be evicted. So none is created.
  failurePolicy: Fail
  timeoutSeconds: 2
  clientConfig:
    service: {name: holdfast-placement, namespace: holdfast-system, path: /guard-creation}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: "holdfast-system"}}
  objectSelector: {matchLabels: {app.kubernetes.io/component: guard}}
  rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
---
# Source: holdfast/templates/10-driver.yaml
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.dev
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
spec:
  # No VolumeAttachment objects are needed: Holdfast itself decides which node may write, and NodeStageVolume waits until a down node is fenced. A failover therefore does not wait for Kubernetes' 6-minute detach timeout.
  attachRequired: false
  podInfoOnMount: true
  storageCapacity: true
  # Apply fsGroup also to ReadWriteOncePod volumes and to volumes without an explicit fsType (which get ext4, or the filesystem of their source).
  fsGroupPolicy: File
  seLinuxMount: true
  volumeLifecycleModes: [Persistent]
---
# Source: holdfast/templates/42-guard.yaml
# The controllers keep a pod from this template on each node. A drain has to evict it, and waits until they allow that.
apiVersion: v1
kind: PodTemplate
metadata:
  name: holdfast-guard
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
template:
  metadata:
    labels: {"app.kubernetes.io/component":"guard","app.kubernetes.io/name":"holdfast"}
    annotations: {}
  spec:
    priorityClassName: "system-node-critical"
    imagePullSecrets: []
    nodeSelector: {"kubernetes.io/os":"linux"}
    tolerations: [{"operator":"Exists"},{"key":"holdfast.dev/fenced","operator":"Exists"}]
    # The guard of a node that is down must not delay its drain.
    terminationGracePeriodSeconds: 0
    automountServiceAccountToken: false
    securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
    containers:
    - name: guard
      image: localhost/holdfast:0.3.0
      imagePullPolicy: IfNotPresent
      command: [/usr/bin/holdfast-controller, --guard=$(HOLDFAST_PLACEMENT_SERVICE_HOST)]
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      resources: {"requests":{"cpu":"1m","memory":"16Mi"}}
      # The port closes when no controller has been reachable for 30 s. An unready guard can be evicted.
      readinessProbe: {tcpSocket: {port: 7431}, periodSeconds: 3, timeoutSeconds: 3}
---
# Source: holdfast/templates/80-backups.yaml
# The pod of each backup, restore and other work on a target. The controller sets its arguments and volumes.
apiVersion: v1
kind: PodTemplate
metadata:
  name: holdfast-mover
  namespace: holdfast-system
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: "holdfast", app.kubernetes.io/version: "0.3.0"}
template:
  metadata:
    labels: {"app.kubernetes.io/component":"mover","app.kubernetes.io/name":"holdfast"}
    annotations: {}
  spec:
    restartPolicy: Never
    # The mover may be killed at any point.
    terminationGracePeriodSeconds: 1
    automountServiceAccountToken: false
    enableServiceLinks: false
    imagePullSecrets: []
    nodeSelector: {"kubernetes.io/os":"linux"}
    tolerations: [{"key":"node-role.kubernetes.io/control-plane","operator":"Exists"},{"key":"node-role.kubernetes.io/master","operator":"Exists"},{"key":"CriticalAddonsOnly","operator":"Exists"}]
    securityContext:
      runAsNonRoot: true
      runAsUser: 65532
      runAsGroup: 65532
      fsGroup: 65532
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile: {type: RuntimeDefault}
    volumes: [{name: certificate}, {name: secret}]
    containers:
    - name: mover
      image: localhost/holdfast:0.3.0
      imagePullPolicy: IfNotPresent
      terminationMessagePolicy: FallbackToLogsOnError
      command: [/usr/bin/holdfast, --credentials=/certificate/credentials.pem, backup]
      env:
      - {name: HOLDFAST_BACKUP_KEY_FILE, value: /secret/key}
      # Keep its memory from growing with the node's cores.
      - {name: RAYON_NUM_THREADS, value: "2"}
      - {name: MALLOC_ARENA_MAX, value: "2"}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      resources: {"requests":{"cpu":"100m","memory":"256Mi"}}
      volumeMounts: [{name: certificate, mountPath: /certificate, readOnly: true}, {name: secret, mountPath: /secret, readOnly: true}]
