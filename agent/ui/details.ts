// Defines the responses that supplement the overview: a service's configuration, schedules, stacks,
// volumes, domains, access keys and the audit trail. Like protocol.ts, this file is imported by both
// the web UI and `agent ui`.

/**
 * Maps HTTP routes to their response types. These routes provide details that are not in the
 * cluster overview.
 */
export interface Details {
  readonly config: ServiceConfig
  readonly schedules: readonly Schedule[]
  readonly stacks: readonly Stack[]
  readonly volumes: VolumeList
  readonly domains: DomainList
  readonly accessKeys: readonly AccessKey[]
  /** The newest records, starting with the newest. */
  readonly audit: readonly AuditEntry[]
}

export interface ServiceConfig {
  readonly settings: readonly Setting[]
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
}

export interface DomainList {
  readonly domains: readonly Domain[]
  /** Problems that concern a node or a service instead of a single domain. */
  readonly warnings: readonly string[]
}

export interface Domain {
  readonly name: string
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
