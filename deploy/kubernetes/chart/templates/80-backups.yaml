{{- if .Values.backups.enabled }}
{{- /* The definitions are templates, because Helm does not install the folder crds/ in an upgrade. */}}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuptargets.holdfast.dev
  labels: { {{- include "holdfast.labels" . }}}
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
                {{- include "holdfast.selectorSchema" $ | nindent 16 }}
              secretName:
                description: A Secret in Holdfast's namespace with `key`, and for S3 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                type: string
                pattern: ^[a-z0-9][-.a-z0-9]*$
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
{{- range $kind := list "Backup" "Snapshot" }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {{ lower $kind }}schedules.holdfast.dev
  labels: { {{- include "holdfast.labels" $ }}}
spec:
  group: holdfast.dev
  scope: Cluster
  names: {kind: {{ $kind }}Schedule, plural: {{ lower $kind }}schedules}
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
    {{- if eq $kind "Backup" }}
    - {name: Last verified, type: date, jsonPath: .status.lastVerifiedTime, priority: 1}
    {{- end }}
    # kubectl cannot show a date in the future as an age.
    - {name: Next run, type: string, jsonPath: .status.nextTime}
    - {name: Progress, type: string, jsonPath: .status.progress}
    - {name: Error, type: string, jsonPath: .status.error}
    - {name: Warning, type: string, jsonPath: .status.warning}
    schema:
      openAPIV3Schema:
        description: Takes {{ lower $kind }}s of claims. It also runs when it is created or changed, and when its annotation holdfast.dev/run-now gets a new value.
        type: object
        required: [spec]
        properties:
          metadata: {type: object, properties: {name: {type: string, maxLength: 63}}}
          spec:
            type: object
            required: [schedule, {{ if eq $kind "Backup" }}target{{ else }}retention{{ end }}]
            properties:
              {{- if eq $kind "Backup" }}
              target: {type: string, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The name of a BackupTarget.}
              bandwidthLimit: {type: string, pattern: "^[1-9][0-9]{0,5}(Ki|Mi|Gi)$", description: The most that is read per second for each group of claims.}
              concurrency: {type: integer, minimum: 1, maximum: 32, description: How many groups of claims are backed up at a time. 3 if absent.}
              {{- else }}
              keepAfterDeletion: {type: string, pattern: "^[0-9]{1,6}[mhdw]$", description: "How long the snapshots outlive their volume, such as 7d. Forever if absent."}
              {{- end }}
              schedule: {type: string, pattern: '^(@(hourly|daily|weekly|monthly)|\S+( +\S+){4})$', description: A cron line.}
              timeZone: {type: string, description: "That of the cron line, such as Europe/Berlin. UTC if absent."}
              suspend: {type: boolean}
              namespaces: {type: array, items: {type: string}, description: All if empty.}
              selector:
                description: The labels of the claims. All claims if empty.
                {{- include "holdfast.selectorSchema" $ | nindent 16 }}
              retention:
                description: What either rule keeps of a volume stays.{{ if eq $kind "Backup" }} Without it, nothing is deleted.{{ end }}
                type: object
                minProperties: 1
                properties:
                  keepLast: {type: integer, minimum: 1}
                  keepWithin: {type: string, pattern: "^[0-9]{1,6}[mhdw]$", description: "Counted back from the newest, such as 30d."}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
{{- end }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backupsources.holdfast.dev
  labels: { {{- include "holdfast.labels" . }}}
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
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuprestores.holdfast.dev
  labels: { {{- include "holdfast.labels" . }}}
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
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuplistings.holdfast.dev
  labels: { {{- include "holdfast.labels" . }}}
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
# The controllers run the schedules. A restore goes through a temporary claim.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-backups
  labels: { {{- include "holdfast.labels" . }}}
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
# Bind this role to operators who may also back up and restore in the web UI. They can then change the retention of schedules, and
# restore any claim into any namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-backup-operator
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [holdfast.dev], resources: [backupschedules], verbs: [patch]}
- {apiGroups: [holdfast.dev], resources: [backuprestores], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-backups
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
rules:
- {apiGroups: [batch], resources: [jobs], verbs: [list, create, delete]}
- {apiGroups: [""], resources: [podtemplates], resourceNames: [holdfast-mover], verbs: [get]}
# For a mover's certificate. The policy holdfast-secrets restricts the name and the type.
- {apiGroups: [""], resources: [secrets], verbs: [create]}
# A mover's result is in its log. Events say why its pod was refused.
- {apiGroups: [""], resources: [pods/log], verbs: [get]}
- {apiGroups: [""], resources: [events], verbs: [list]}
{{- range $kind := list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: holdfast-backups
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace }}
  {{- end }}
  labels: { {{- include "holdfast.labels" $ }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: holdfast-backups}
subjects:
- {kind: ServiceAccount, name: holdfast-controller, namespace: {{ $.Release.Namespace }}}
{{- end }}
---
# The pod of each backup, restore and other work on a target. The controller sets its arguments and volumes.
apiVersion: v1
kind: PodTemplate
metadata:
  name: holdfast-mover
  namespace: {{ .Release.Namespace }}
  labels: { {{- include "holdfast.labels" . }}}
template:
  metadata:
    labels: {{ include "holdfast.podLabels" (list . "mover") }}
    annotations: {{ toJson .Values.podAnnotations }}
  spec:
    restartPolicy: Never
    # The mover may be killed at any point.
    terminationGracePeriodSeconds: 1
    automountServiceAccountToken: false
    enableServiceLinks: false
    imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
    nodeSelector: {{ toJson .Values.nodeSelector }}
    tolerations: {{ toJson .Values.controller.tolerations }}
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
      image: {{ include "holdfast.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      terminationMessagePolicy: FallbackToLogsOnError
      command: [/usr/bin/holdfast, --credentials=/certificate/credentials.pem, backup]
      env:
      - {name: HOLDFAST_BACKUP_KEY_FILE, value: /secret/key}
      # Keep its memory from growing with the node's cores.
      - {name: RAYON_NUM_THREADS, value: "2"}
      - {name: MALLOC_ARENA_MAX, value: "2"}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      resources: {{ toJson .Values.resources.mover }}
      volumeMounts: [{name: certificate, mountPath: /certificate, readOnly: true}, {name: secret, mountPath: /secret, readOnly: true}]
{{- end }}
