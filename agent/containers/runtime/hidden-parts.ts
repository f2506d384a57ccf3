// Hidden parts: what a task's container was made to be may name passwords, in the environment or the command.
// So on a node whose manager locks the disk has only what may lie open, and the whole is in memory, where it
// stays for as long as the container can run.
//
//   containers/ID/config.json     all of it; or the clear parts, and the names of what is missing
//   MEMORY/ID/whole.json          all of it, with the request that it was made by

import { mkdirSync, readFileSync, rmSync } from 'node:fs'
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
import { eraseMemory, isMemory, mountMemory } from '../../base/memory-directory.ts'
import { writeVolatile } from '../../base/volatile-file.ts'
import { taskLabel } from '../labels.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import { parseContainer, parseRequest } from './stored-shape.ts'

const wholeName = 'whole.json'

const rules: Rules<ResolvedConfig> = {
  id: clear,
  name: clear,
  createdAtMs: clear,
  image: clear,
  labels: clearKeys(/^(com\.docker|skep)\./, 'labels'),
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
  network: clear,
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
    options: clearKeys(/^(max-size|max-file|compress)$/, 'options of the log'),
  },
}

/** A configuration as the disk has it: with `missing`, of a container that says more than may lie there. */
export type OpenConfig = ResolvedConfig & { readonly missing?: readonly string[] }

/** Who a container is, all of it. */
interface Whole {
  readonly config: ResolvedConfig
  readonly request: JsonRecord
}

export class HiddenParts {
  /** Where a tmpfs may be mounted. */
  readonly #directory: string
  readonly #log: Log
  /** Of containers whose whole was lost, what is missing. */
  readonly #cut = new Map<string, readonly string[]>()
  /** Those of which the disk has only what may lie open. */
  readonly #open = new Set<string>()
  /** The manager of this node locks. */
  isHiding = false

  constructor({ memoryDirectory, log }: { readonly memoryDirectory: string; readonly log: Log }) {
    this.#directory = memoryDirectory
    this.#log = log
  }

  /** True for a container that says more than the disk may hold. */
  isHidden({ labels }: Pick<ResolvedConfig, 'labels'>): boolean {
    return this.isHiding && labels[taskLabel] !== undefined
  }

  /** What the disk may have of it. */
  open(config: ResolvedConfig): OpenConfig {
    const lost = this.#cut.get(config.id)
    if (lost !== undefined) return { ...config, missing: lost }
    if (!this.isHidden(config)) return config
    const { value, missing } = allowed(config, rules)
    return { ...value, missing }
  }

  /** That is on the disk: `isHidden` as it was when it was written. */
  setHidden({ id }: ResolvedConfig, isHidden: boolean): void {
    if (isHidden) this.#open.add(id)
    else this.#open.delete(id)
  }

  /** The disk has what it may, and all of that. */
  isSettled(config: ResolvedConfig): boolean {
    return this.#cut.has(config.id) || this.#open.has(config.id) === this.isHidden(config)
  }

  /** Parts of it that are nowhere any more: it cannot be started. */
  missingOf(id: string): readonly string[] {
    return this.#cut.get(id) ?? []
  }

  /** An error may quote the command. */
  openState(config: ResolvedConfig, state: ContainerState): ContainerState {
    const { error: _error, ...open } = state
    return this.isHidden(config) ? open : state
  }

  /** Keeps the whole of it for the next agent, where the disk may not. */
  keep({ config, request }: Whole): void {
    if (!this.isHidden(config) || this.#cut.has(config.id)) return
    try {
      if (!isMemory(this.#directory)) mountMemory(this.#directory)
      const directory = join(this.#directory, config.id)
      mkdirSync(directory, { recursive: true, mode: 0o700 })
      writeVolatile(join(directory, wholeName), JSON.stringify({ config, request }))
    } catch (error) {
      // This agent knows it, the next one will not: then it has no health check, for one.
      const fields = { container: config.id, error: reasonOf(error) }
      this.#log('warn', 'container.not-in-memory', fields)
    }
  }

  /** The whole of what the disk has; `missing`: parts that are nowhere any more. */
  recall(found: OpenConfig, request: JsonRecord): Whole & { readonly missing: readonly string[] } {
    const { missing, ...config } = found
    if (missing === undefined) return { config, request, missing: [] }
    this.#open.add(config.id)
    try {
      const text = readFileSync(join(this.#directory, config.id, wholeName), 'utf8')
      const whole = JSON.parse(text) as Readonly<Record<string, unknown>>
      return {
        config: parseContainer(JSON.stringify(whole['config'])),
        request: parseRequest(JSON.stringify(whole['request'])),
        missing: [],
      }
    } catch {
      // The machine was started anew.
      if (missing.length > 0) this.#cut.set(config.id, missing)
      return { config, request, missing }
    }
  }

  /** The container is gone. */
  forget(id: string): void {
    this.#cut.delete(id)
    this.#open.delete(id)
    rmSync(join(this.#directory, id), { recursive: true, force: true })
  }

  /** Nothing is hidden any more. */
  erase(): void {
    eraseMemory(this.#directory)
  }
}
