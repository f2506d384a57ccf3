// Defines the responses that supplement the overview, such as a service's configuration, the
// revisions of a stack and the preview of an action. Like protocol.ts, this file is imported by both
// the web UI and `agent ui`.

import type { LogLine } from './protocol.ts'

/** Maps the names of HTTP routes to their response types. Each comment names the query parameters. */
export interface Details {
  /** `service` */
  readonly config: ServiceConfig
  readonly schedules: readonly Schedule[]
  readonly stacks: readonly Stack[]
  /** `stack` */
  readonly revisions: RevisionList
  /** An optional `volume` or `node` limits the list. */
  readonly volumes: VolumeList
  /** The same list with sizes, which take the nodes much longer to find. */
  readonly sizes: VolumeList
  /** `volume` and `node` */
  readonly backups: BackupList
  readonly stateBackup: StateBackup
  readonly domains: DomainList
  /** `domain` */
  readonly requests: RequestReport
  /** `node` */
  readonly nodeLabels: readonly string[]
  /** `node` */
  readonly agentLog: LogExcerpt<string>
  /**
   * `services` and `crashed` are lists of service names, separated by commas. For a service in
   * `crashed`, the lines come from its most recently failed task.
   */
  readonly lastLines: readonly (LogExcerpt<LogLine> & { readonly service: string })[]
  /** `words` is the result of `wordsOf` in JSON. */
  readonly preview: Preview
  readonly accessKeys: readonly AccessKey[]
  /** The newest records, starting with the newest. */
  readonly audit: readonly AuditEntry[]
}

/** The number of services whose last log lines one request can return. */
export const excerptsMax = 4

export interface LogExcerpt<Line> {
  readonly lines: readonly Line[]
  /** The reason why lines may be missing. */
  readonly problem?: string
}

/** The cluster's prediction for an action. */
export interface Preview {
  readonly effects: readonly string[]
  readonly changes: readonly Change[]
  readonly warnings: readonly string[]
  /** The dangers of the action. If there is one, the web UI has no Run button. */
  readonly risks: readonly string[]
  /** The reasons why the command would fail. */
  readonly refusals: readonly string[]
}

/** The differences of one object. They contain no value that may be a credential. */
export interface Change {
  /** For example "Updates service shop_web". */
  readonly title: string
  readonly details: readonly string[]
}

export interface RevisionList {
  /** The revisions, starting with the newest. */
  readonly revisions: readonly Revision[]
  /** The reason why there are no revisions, or why the latest rollout has failed. */
  readonly problem?: string
}

export interface Revision {
  readonly number: number
  readonly atMs: number
  /** "good", "failed", "unproven", "deploying", "pilot" or "withdrawn". */
  readonly state: string
  readonly isCurrent: boolean
  /** Empty unless the user is an administrator. */
  readonly author: string
  readonly origin: string
  readonly failure: string
  /** The reason why the revision cannot be restored, or an empty string. */
  readonly obstacle: string
  readonly warnings: readonly string[]
  /** The differences from the next older revision. Absent for the oldest revision. */
  readonly changes?: readonly Change[]
}

export interface BackupList {
  /** The newest backups, starting with the newest. */
  readonly backups: readonly Backup[]
  readonly count: number
  /** The reason why the backups could not be listed. */
  readonly problem?: string
}

export interface Backup {
  readonly id: string
  readonly atMs: number
  readonly node: string
  readonly isDump: boolean
  /** True for a backup of other data under the same name, such as that of an earlier cluster. */
  readonly isForeign: boolean
  readonly sizeBytes?: number
}

/** The scheduled backup of the cluster state. All fields are absent unless backups are scheduled. */
export interface StateBackup {
  readonly schedule?: string
  readonly target?: string
  readonly succeededMs?: number
  readonly error?: string
}

export interface RequestReport {
  /** The responses for all domains of each service, keyed by a class such as "5xx". */
  readonly counts: readonly {
    readonly service: string
    readonly responses: Readonly<Record<string, number>>
  }[]
  /** The newest entries of the access log, and the newest errors, starting with the newest. */
  readonly recent: readonly LoggedRequest[]
  readonly errors: readonly LoggedRequest[]
  /** The services that keep no access log. */
  readonly unlogged: readonly string[]
  readonly warnings: readonly string[]
}

export interface LoggedRequest {
  readonly atMs: number
  readonly client: string
  /** For example "GET /cart". */
  readonly request: string
  readonly status: number
  readonly durationMs: number
  /** The proxy's explanation of an error. */
  readonly reason?: string
}

export interface EarlierTask {
  readonly id: string
  readonly name: string
  readonly nodeId: string
  readonly state: string
  readonly endedMs: number
  readonly image: string
  readonly error: string
}

export interface ServiceConfig {
  readonly settings: readonly Setting[]
  /** The backups, copies and access control. */
  readonly protections: readonly Setting[]
  readonly stack?: string
  /** The names of the volumes that all tasks mount. */
  readonly volumes: readonly string[]
  /** The tasks that have ended, starting with the most recent. */
  readonly earlierTasks: readonly EarlierTask[]
  /** The error of the task that caused the last automatic rollback, if that task is still stored. */
  readonly rollbackCause?: string
}

/** One line of a service's configuration. `values` is empty if the setting is not used. */
export interface Setting {
  readonly name: string
  readonly values: readonly string[]
}

export interface Schedule {
  readonly service: string
  readonly cron: string
  readonly nextRunMs?: number
}

export interface Stack {
  readonly name: string
  /** The tool whose rules the stack's files follow. */
  readonly rules: 'compose' | 'swarm'
  /** The names of the stack's services. */
  readonly services: readonly string[]
  /** Present if `stack stop` has stopped any of the services. */
  readonly hasStopped?: true
  /** Present if the stack follows a repository or URL. */
  readonly source?: { readonly url: string; readonly summary: string; readonly hasFailed: boolean }
}

export interface AccessKey {
  readonly name: string
  readonly role: string
  /** The stack of a deploy key. It is empty for the other roles. */
  readonly stack: string
  /** The key's state: "active", "expired" or "revoked". */
  readonly state: string
  readonly expiresMs?: number
}

export interface AuditEntry {
  readonly atMs: number
  readonly who: string
  readonly from: string
  readonly what: string
}

export interface VolumeList {
  readonly volumes: readonly Volume[]
  /** The nodes that did not respond, so their volumes may be missing from the list. */
  readonly missed: readonly { readonly node: string; readonly reason: string }[]
}

export interface Volume {
  readonly name: string
  readonly driver: string
  readonly nodeId: string
  readonly node: string
  /**
   * The volume's state: "used", "unused", "unreachable" (its node did not respond) or "missing"
   * (its node no longer has the volume).
   */
  readonly state: string
  /** The names of the tasks that use the volume or are waiting for it. */
  readonly tasks: readonly string[]
  /** Present if the volume has copies, scheduled backups or a move. */
  readonly role?: 'primary' | 'copy' | 'set-aside'
  /** Phrases about the copies and backups, such as "backup 9 hours ago". */
  readonly notes?: readonly { readonly text: string; readonly isProblem: boolean }[]
  /** Absent for a copy, and if the manager is too old to know. */
  readonly hasBackup?: boolean
  readonly sizeBytes?: number
}

export interface DomainList {
  readonly domains: readonly Domain[]
  /** Problems that concern a node or a service instead of a single domain. */
  readonly warnings: readonly string[]
}

export interface Domain {
  readonly name: string
  /** The Punycode form of the name, if it differs. */
  readonly asciiName?: string
  readonly routes: readonly {
    readonly path: string
    readonly service: string
    /** The guards and other features, such as "allow". Absent if there are none. */
    readonly features?: readonly string[]
  }[]
  /** The issuer of the certificate that is served or being requested. Empty if HTTPS is off. */
  readonly issuer: string
  readonly expiresMs?: number
  readonly problems: readonly string[]
}
