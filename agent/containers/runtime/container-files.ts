// Stores the metadata in a container's directory that must survive a power failure:
//
//   config.json      the configuration; written last, so a directory without it is incomplete
//   request.json     the create request, in the JSON of Docker's API
//   end.json         the exit state, until the container is started again
//   wanted           "yes" or "no": whether the user wants the container to run
//
// A directory whose name ends in `.gone` is being removed. A directory with a damaged config.json
// is moved to containers.damaged/ with all its contents.

import type { JsonRecord } from '../../../core/base/loose-json.ts'
import { isAbsent } from '../../storage/disk.ts'
import type { DurableFiles, Found } from '../../storage/durable-files.ts'
import { parentOf } from '../../storage/files.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import type { HiddenParts, RedactedConfig } from './hidden-parts.ts'
import { launchFiles } from './launcher/launch-status.ts'
import { parseContainer, parseRequest, parseState } from './stored-shape.ts'

/** A container that was read from disk at startup. */
export interface StoredContainer {
  readonly config: ResolvedConfig
  /** The create request, which is empty if it is unknown. */
  readonly request: JsonRecord
  readonly end: ContainerState | undefined
  /**
   * Whether the user wants the container to run. It is undefined if the container was never
   * started.
   */
  readonly isWanted: boolean | undefined
  /**
   * The parts of the configuration that were kept only in memory and have been lost (see
   * hidden-parts.ts). Without them, the container cannot start.
   */
  readonly missing: readonly string[]
}

export interface StoredContainers {
  readonly containers: readonly StoredContainer[]
  /**
   * The IDs of containers whose creation or removal was interrupted. Their remaining files are
   * being deleted.
   */
  readonly gone: readonly string[]
  /**
   * The IDs of unreadable containers, including containers that were found unreadable at an earlier
   * startup of the agent.
   */
  readonly damaged: readonly string[]
  /**
   * False if the directory of containers could not be listed. In that case, containers may exist
   * that are missing from this result.
   */
  readonly isWhole: boolean
}

const namePattern = /^([0-9a-f]{64})(\.gone|\.damaged(?:-\d+)?)?$/
const fileNames = {
  config: 'config.json',
  request: 'request.json',
  end: 'end.json',
  wanted: 'wanted',
} as const
/**
 * The directories of the container's overlayfs mount. The agent's umask must not affect their
 * modes, because the mode of `upper` becomes the mode of "/" in the container.
 */
const parts = ['upper', 'work', 'root'] as const
const openMode = 0o755

export class ContainerFiles {
  readonly #directory: string
  readonly #files: DurableFiles
  readonly #hidden: HiddenParts

  constructor(
    directory: string,
    { files, hidden }: { readonly files: DurableFiles; readonly hidden: HiddenParts },
  ) {
    this.#directory = directory
    this.#files = files
    this.#hidden = hidden
  }

  /** Returns the directory of a container. */
  at(id: string): string {
    return `${this.#directory}/${id}`
  }

  /** Reads the stored containers. It must be called at startup, before any other method. */
  open(): StoredContainers {
    const containers: StoredContainer[] = []
    const [gone, damaged] = [new Set<string>(), new Set(this.#damaged())]
    const names = this.#files.list(this.#directory)
    for (const name of names ?? []) {
      const [, id = '', mark] = namePattern.exec(name) ?? []
      // Ignore unrelated entries such as lost+found.
      if (id === '' || mark?.startsWith('.damaged') === true) continue
      const found = mark === undefined ? this.#look(id) : { type: 'absent' as const }
      if (found.type === 'value') containers.push(this.#stored(found.value))
      else if (found.type === 'damaged') {
        damaged.add(id)
        this.#reportDamaged(id, found)
      } else {
        gone.add(id)
        this.#hidden.forget(id)
        this.#files.disk.remove(`${this.#directory}/${name}`).catch(() => undefined)
      }
    }
    return { containers, gone: [...gone], damaged: [...damaged], isWhole: names !== undefined }
  }

  /**
   * Returns the IDs of damaged containers that were moved aside at an earlier startup of the agent.
   */
  #damaged(): readonly string[] {
    const names = this.#files.list(`${this.#directory}.damaged`) ?? []
    return names.flatMap((name) => namePattern.exec(name)?.[1] ?? [])
  }

  #look(id: string): Found<RedactedConfig> {
    const found = this.#files.look(this.#path(id, 'config'), (text) => {
      const config = parseContainer(text)
      if (config.id === id) return config
      throw new Error(`it belongs to container ${config.id}`)
    })
    const hasFiles =
      found.type === 'absent' && this.#files.list(`${this.at(id)}/upper`)?.length !== 0
    if (!hasFiles) return found
    return { type: 'damaged', reason: 'its config.json is missing', isUnread: false }
  }

  /**
   * Reports a damaged container. After a read error, the container's directory is not moved aside,
   * because the files may be intact and readable at the next startup. Leaving the directory in
   * place is safe, because nothing writes to it.
   */
  #reportDamaged(
    id: string,
    { reason, isUnread }: Extract<Found<unknown>, { type: 'damaged' }>,
  ): void {
    const path = this.at(id)
    const { damages } = this.#files
    if (isUnread) {
      const remedy =
        'the container is not running; the agent tries to read it again at its next restart'
      damages.report({ path, reason, remedy })
      return
    }
    const remedy =
      'the container can no longer run; create a new container, and copy the files that you need from the "upper" subdirectory'
    damages.setAside({ path, reason, remedy }, `${this.#directory}.damaged`).catch(() => undefined)
  }

  #stored(open: RedactedConfig): StoredContainer {
    const { id, name } = open
    const request = this.#files.read(this.#path(id, 'request'), {
      parse: parseRequest,
      remedy: `the container's restart policy is lost; set it again, for example with "docker update --restart always ${name}"`,
    })
    const end = this.#files.read(this.#path(id, 'end'), {
      parse: parseState,
      remedy: `the exit status of container ${name} is lost`,
    })
    const wanted = this.#files.read(this.#path(id, 'wanted'), {
      parse: parseWanted,
      remedy: `the agent assumes that container ${name} should be running`,
    })
    return {
      ...this.#hidden.restore(open, request.type === 'value' ? request.value : {}),
      end: end.type === 'value' ? end.value : undefined,
      isWanted:
        wanted.type === 'value' ? wanted.value : wanted.type === 'absent' ? undefined : true,
    }
  }

  #path(id: string, what: keyof typeof fileNames): string {
    return `${this.at(id)}/${fileNames[what]}`
  }

  /** Creates the directory for a new container. */
  async prepare(id: string): Promise<void> {
    const { disk } = this.#files
    await disk.makeDirectory(this.at(id), openMode)
    await Promise.all(parts.map((part) => disk.makeDirectory(`${this.at(id)}/${part}`, openMode)))
  }

  /**
   * Writes the configuration, after which the container survives a power failure. Throws `disk-full`.
   */
  async create(config: ResolvedConfig, request: JsonRecord): Promise<void> {
    const { id } = config
    const isHidden = this.#hidden.isHidden(config)
    this.#hidden.keep({ config, request })
    const named = [parentOf(this.#directory), this.#directory]
    await Promise.all([
      this.#files.create([
        ...(isHidden ? [] : [[this.#path(id, 'request'), JSON.stringify(request)] as const]),
        [this.#path(id, 'config'), JSON.stringify(this.#hidden.open(config))],
      ]),
      ...named.map((directory) => this.#files.disk.syncDirectory(directory)),
    ])
    this.#hidden.setHidden(config, isHidden)
    if (isHidden !== this.#hidden.isHidden(config)) await this.applyAutolock({ config, request })
  }

  /**
   * Writes a changed configuration. Like the methods below, it resolves when the change is on disk,
   * and throws `disk-full` if there is no space.
   */
  async change(whole: Pick<StoredContainer, 'config' | 'request'>): Promise<void> {
    const { config } = whole
    const isHidden = this.#hidden.isHidden(config)
    this.#hidden.keep(whole)
    const text = JSON.stringify(this.#hidden.open(config))
    await this.#files.write(this.#path(config.id, 'config'), text)
    this.#hidden.setHidden(config, isHidden)
  }

  async changeRequest(whole: Pick<StoredContainer, 'config' | 'request'>): Promise<void> {
    const { config, request } = whole
    this.#hidden.keep(whole)
    if (this.#hidden.isHidden(config)) return
    await this.#files.write(this.#path(config.id, 'request'), JSON.stringify(request))
  }

  /**
   * Updates a container's files after the autolock setting has changed. Sensitive settings are
   * removed from the disk if autolock is on, and written back if it is off. The configuration file
   * is written last, so that a restarted agent can tell whether the update was completed.
   */
  async applyAutolock(whole: Pick<StoredContainer, 'config' | 'request'>): Promise<void> {
    const { config } = whole
    const isHidden = this.#hidden.isHidden(config)
    await this.changeRequest(whole)
    if (isHidden) {
      await this.#files.remove(this.#path(config.id, 'request'))
      // A launcher that a released agent has stored contains the command and the environment.
      await this.#files.disk.remove(`${this.at(config.id)}/${launchFiles.program}`)
    }
    await this.change(whole)
    if (isHidden !== this.#hidden.isHidden(config)) await this.applyAutolock(whole)
  }

  async setWanted(id: string, isWanted: boolean): Promise<void> {
    await this.#files.write(this.#path(id, 'wanted'), isWanted ? 'yes' : 'no')
  }

  async end(config: ResolvedConfig, state: ContainerState): Promise<void> {
    const open = this.#hidden.redactState(config, state)
    await this.#files.write(this.#path(config.id, 'end'), JSON.stringify(open))
  }

  /** Removes the stored exit state before the container starts again. */
  async begin(id: string): Promise<void> {
    await this.#files.remove(this.#path(id, 'end'))
  }

  /** Durably marks the container as removed. Its directory remains until `clear` is called. */
  async remove(id: string): Promise<void> {
    const { disk } = this.#files
    await disk.rename(this.at(id), `${this.at(id)}.gone`).catch((error: unknown) => {
      // The directory may have been deleted by hand or renamed by an earlier attempt.
      if (!isAbsent(error)) throw error
    })
    this.#hidden.forget(id)
    await disk.syncDirectory(this.#directory)
  }

  async clear(id: string): Promise<void> {
    await this.#files.disk.remove(`${this.at(id)}.gone`)
  }
}

function parseWanted(text: string): boolean {
  if (text === 'yes' || text === 'no') return text === 'yes'
  throw new Error('it contains neither "yes" nor "no"')
}
