// On a manager with autolock enabled, keeps the sensitive parts of a task's container config off
// the disk. The environment and the command may contain passwords. The complete config is kept in a
// tmpfs instead. The tmpfs lasts until the next reboot, which ends the container too.
//
//   containers/ID/config.json     the complete config, or its harmless parts and a list of the omitted parts
//   MEMORY/ID/whole.json          the complete config and the create request

import { join } from 'node:path'
import {
  allowed,
  clear,
  clearKeys,
  emptied,
  hidden,
  type Rules,
} from '../../../core/base/allow-list.ts'
import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { JsonRecord } from '../../../core/base/loose-json.ts'
import {
  mkdirSync,
  readFileSync,
  replaceInMemory,
  rmSync,
} from '../../../net/linux/kernel-files.ts'
import { eraseMemory, isMemory, mountMemory } from '../../base/memory-directory.ts'
import { taskLabel } from '../labels.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import { parseContainer, parseRequest } from './stored-shape.ts'

const wholeName = 'whole.json'

const rules: Rules<ResolvedConfig> = {
  id: clear,
  name: clear,
  createdAtMs: clear,
  image: clear,
  labels: clearKeys(/^(com\.docker|skep|io\.skep\.container)\./, 'labels'),
  entrypoint: emptied('command', []),
  command: emptied('command', []),
  env: emptied('environment', []),
  folder: clear,
  user: clear,
  groups: clear,
  hostname: clear,
  domainname: clear,
  isTty: clear,
  hasInput: clear,
  hasInit: clear,
  stopSignal: clear,
  stopGraceMs: clear,
  health: hidden('health check'),
  mounts: clear,
  isReadOnly: clear,
  isDisposable: clear,
  shmBytes: clear,
  devices: clear,
  deviceRules: clear,
  cdi: clear,
  network: clear,
  networkContainer: clear,
  namespaces: clear,
  endpoints: clear,
  ports: clear,
  hosts: clear,
  dns: clear,
  limits: clear,
  ulimits: clear,
  oomScoreAdj: clear,
  sysctls: clear,
  capabilityAdd: clear,
  capabilityDrop: clear,
  isPrivileged: clear,
  hasNoNewPrivileges: clear,
  seccomp: clear,
  appArmorProfile: clear,
  isLabelDisabled: clear,
  log: {
    driver: clear,
    options: clearKeys(/^(max-size|max-file|compress)$/, 'log options'),
  },
}

/** A config as it is stored on disk. `missing` lists the sensitive parts that were omitted. */
export type RedactedConfig = ResolvedConfig & { readonly missing?: readonly string[] }

/** A container's complete config and create request. */
interface CompleteConfig {
  readonly config: ResolvedConfig
  readonly request: JsonRecord
}

export class HiddenParts {
  /** The mount point for the tmpfs. */
  readonly #directory: string
  readonly #log: Log
  /** For each container whose complete config was lost, the names of the missing parts. */
  readonly #lostParts = new Map<string, readonly string[]>()
  /** The containers whose files on disk omit the sensitive parts. */
  readonly #redacted = new Set<string>()
  /** Whether this node is a manager with autolock enabled. */
  isHiding = false

  constructor({ memoryDirectory, log }: { readonly memoryDirectory: string; readonly log: Log }) {
    this.#directory = memoryDirectory
    this.#log = log
  }

  /** Reports whether the container's sensitive parts must be kept off the disk. */
  isHidden({ labels }: Pick<ResolvedConfig, 'labels'>): boolean {
    return this.isHiding && labels[taskLabel] !== undefined
  }

  /** Returns the parts of a config that may be written to disk. */
  open(config: ResolvedConfig): RedactedConfig {
    const lost = this.#lostParts.get(config.id)
    if (lost !== undefined) return { ...config, missing: lost }
    if (!this.isHidden(config)) return config
    const { value, missing } = allowed(config, rules)
    return { ...value, missing }
  }

  /** Records whether the config that was just written to disk omits the sensitive parts. */
  setHidden({ id }: ResolvedConfig, isHidden: boolean): void {
    if (isHidden) this.#redacted.add(id)
    else this.#redacted.delete(id)
  }

  /**
   * Reports whether the container's files on disk match the current autolock setting. They must
   * omit the sensitive settings if autolock is enabled, and include them otherwise.
   */
  isSettled(config: ResolvedConfig): boolean {
    return this.#lostParts.has(config.id) || this.#redacted.has(config.id) === this.isHidden(config)
  }

  /**
   * Returns the names of the parts that are missing from a container's config because the complete
   * config was lost. A container with missing parts cannot be started.
   */
  missingOf(id: string): readonly string[] {
    return this.#lostParts.get(id) ?? []
  }

  /**
   * Returns the container state in a form that is safe to write to disk. If autolock is enabled,
   * the error message is omitted, because it can quote the container's command.
   */
  redactState(config: ResolvedConfig, state: ContainerState): ContainerState {
    const { error: _error, ...open } = state
    return this.isHidden(config) ? open : state
  }

  /** Saves the complete config in the tmpfs, so that it survives a restart of the agent. */
  keep({ config, request }: CompleteConfig): void {
    if (!this.isHidden(config) || this.#lostParts.has(config.id)) return
    try {
      if (!isMemory(this.#directory)) mountMemory(this.#directory)
      const directory = join(this.#directory, config.id)
      mkdirSync(directory, { recursive: true, mode: 0o700 })
      replaceInMemory(join(directory, wholeName), JSON.stringify({ config, request }))
    } catch (error) {
      // A failure to save the config in the tmpfs is only logged, because this agent process still
      // has the config in memory. After a restart of the agent, parts such as the health check will
      // be missing.
      const fields = { container: config.id, error: reasonOf(error) }
      this.#log('warn', 'container.not-in-memory', fields)
    }
  }

  /**
   * Adds the parts that are stored in the tmpfs to a config that was read from disk. `missing`
   * lists the parts that are lost.
   */
  restore(
    found: RedactedConfig,
    request: JsonRecord,
  ): CompleteConfig & { readonly missing: readonly string[] } {
    const { missing, ...config } = found
    if (missing === undefined) return { config, request, missing: [] }
    this.#redacted.add(config.id)
    try {
      const text = readFileSync(join(this.#directory, config.id, wholeName), 'utf8')
      const whole = JSON.parse(text) as Readonly<Record<string, unknown>>
      return {
        config: parseContainer(JSON.stringify(whole['config'])),
        request: parseRequest(JSON.stringify(whole['request'])),
        missing: [],
      }
    } catch {
      // The sensitive parts of the config are lost, because a reboot cleared the tmpfs that held
      // them.
      if (missing.length > 0) this.#lostParts.set(config.id, missing)
      return { config, request, missing }
    }
  }

  /** Deletes the saved data of a removed container. */
  forget(id: string): void {
    this.#lostParts.delete(id)
    this.#redacted.delete(id)
    rmSync(join(this.#directory, id), { recursive: true, force: true })
  }

  /** Removes the tmpfs after autolock was disabled. */
  erase(): void {
    eraseMemory(this.#directory)
  }
}
