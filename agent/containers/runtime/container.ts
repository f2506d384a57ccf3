// Resolved config: what a container is to be, with all that its image says already joined in. It is
// written into the container's folder when that is made, and stays as it is but for its name, its limits
// and its networks: an agent that comes later knows from it all that this one did.

import type { ContainerConfig } from '../container-config.ts'

/** Fields of a container config that stand here under other names or in other forms: files have them so. */
type StoredOtherwise =
  | ('image' | 'command' | 'args' | 'dir' | 'tty' | 'openStdin' | 'init' | 'readOnly' | 'mounts')
  | ('stopSignal' | 'stopGraceNs' | 'files' | 'privileges' | 'isolation' | 'logDriver')

/** Optional ones that always have a value here. */
type Settled =
  | ('env' | 'user' | 'groups' | 'hostname' | 'shmBytes' | 'hosts' | 'ulimits' | 'sysctls')
  | ('capabilityAdd' | 'capabilityDrop')

export interface ResolvedConfig
  extends Omit<ContainerConfig, StoredOtherwise | Settled | 'dns'>,
    Required<Pick<ContainerConfig, Settled>> {
  /** 64 hex digits, as Docker's. */
  readonly id: string
  readonly createdAtMs: number
  readonly image: { readonly id: string; readonly reference: string }

  readonly entrypoint: readonly string[]
  readonly command: readonly string[]
  readonly folder: string
  readonly isTty: boolean
  readonly hasInput: boolean
  readonly hasInit: boolean
  /** A number. */
  readonly stopSignal: number
  readonly stopGraceMs: number
  readonly mounts: readonly ContainerMount[]
  readonly isReadOnly: boolean
  readonly hasNoNewPrivileges: boolean
  /** 'default', 'unconfined', or a profile in Docker's JSON. */
  readonly seccomp: string
  /** `label=disable`: SELinux treats it as it does the agent. */
  readonly isLabelDisabled?: boolean
  readonly log: { readonly driver: string; readonly options: Readonly<Record<string, string>> }
  readonly dns: Required<NonNullable<ContainerConfig['dns']>>
}

export type ContainerMount =
  | {
      readonly type: 'bind'
      readonly source: string
      readonly target: string
      readonly isReadOnly: boolean
      readonly isRecursive: boolean
      readonly canMakeSource: boolean
      readonly propagation?: string
    }
  | {
      readonly type: 'volume'
      readonly name: string
      readonly target: string
      readonly isReadOnly: boolean
      /** Folder of the volume that is mounted; absent: all of it. */
      readonly subpath?: string
      /** It stays empty if it is, whatever the image has there. */
      readonly noCopy?: boolean
    }
  | {
      readonly type: 'tmpfs'
      readonly target: string
      readonly isReadOnly: boolean
      /** Options of mount(8): size=64m, mode=1777, exec. */
      readonly options: readonly string[]
    }

/** How a container is. */
export interface ContainerState {
  readonly status: 'created' | 'running' | 'ended'
  /** On this host; 0 unless it runs. */
  readonly pid: number
  readonly startedAtMs?: number
  readonly endedAtMs?: number
  readonly exitCode: number
  readonly isOomKilled: boolean
  /** Why it could not start, or ended without a code of its own. */
  readonly error?: string
}

/** The program and its arguments. */
export function commandOf({ entrypoint, command }: ResolvedConfig): readonly string[] {
  return [...entrypoint, ...command]
}
