// What the folder of a container keeps through a loss of power, beside the container's own files:
//
//   config.json      what it is; written last, so that a folder without it was never a container
//   request.json     what was asked for, in the JSON of Docker's API
//   end.json         how it has ended, until it is started again
//   wanted           "yes" or "no": whether a person wants it to run
//
// A folder whose name ends in `.gone` is being removed. One whose config.json is damaged goes to
// containers.damaged/, with all that is in it.

import type { JsonRecord } from '../../../core/base/loose-json.ts'
import { isAbsent } from '../../storage/disk.ts'
import type { DurableFiles, Found } from '../../storage/durable-files.ts'
import { parentOf } from '../../storage/files.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import type { HiddenParts, OpenConfig } from './hidden-parts.ts'
import { launchFiles } from './launcher/launch-status.ts'
import { parseContainer, parseRequest, parseState } from './stored-shape.ts'

/** A container as an earlier agent has left it. */
export interface StoredContainer {
  readonly config: ResolvedConfig
  /** Empty where nobody knows. */
  readonly request: JsonRecord
  readonly end: ContainerState | undefined
  /** Undefined: nobody has ever started it. */
  readonly isWanted: boolean | undefined
  /** Parts of its configuration that are nowhere any more (hidden-parts.ts): it cannot be started. */
  readonly missing: readonly string[]
}

export interface StoredContainers {
  readonly containers: readonly StoredContainer[]
  /** Ids of what was being removed, or never became a container: the rest of it goes now. */
  readonly gone: readonly string[]
  /** Ids of those that cannot be read; of earlier starts too. */
  readonly damaged: readonly string[]
  /** False: there may be any others. */
  readonly isWhole: boolean
}

const namePattern = /^([0-9a-f]{64})(\.gone|\.damaged(?:-\d+)?)?$/
const fileNames = {
  config: 'config.json',
  request: 'request.json',
  end: 'end.json',
  wanted: 'wanted',
} as const
/** Of the container's files over its image. Whatever the agent's own mask: "/" is as open as `upper`. */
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

  /** The folder of a container. */
  at(id: string): string {
    return `${this.#directory}/${id}`
  }

  /** What earlier agents have left; for a start, before anything else is done here. */
  open(): StoredContainers {
    const containers: StoredContainer[] = []
    const [gone, damaged] = [new Set<string>(), new Set(this.#damaged())]
    const names = this.#files.list(this.#directory)
    for (const name of names ?? []) {
      const [, id = '', mark] = namePattern.exec(name) ?? []
      // Not ours: lost+found, or what somebody has put there.
      if (id === '' || mark?.startsWith('.damaged') === true) continue
      const found = mark === undefined ? this.#look(id) : { type: 'absent' as const }
      if (found.type === 'value') containers.push(this.#stored(found.value))
      else if (found.type === 'damaged') {
        damaged.add(id)
        this.#name(id, found)
      } else {
        gone.add(id)
        this.#hidden.forget(id)
        this.#files.disk.remove(`${this.#directory}/${name}`).catch(() => undefined)
      }
    }
    return { containers, gone: [...gone], damaged: [...damaged], isWhole: names !== undefined }
  }

  /** Those of earlier starts. */
  #damaged(): readonly string[] {
    const names = this.#files.list(`${this.#directory}.damaged`) ?? []
    return names.flatMap((name) => namePattern.exec(name)?.[1] ?? [])
  }

  #look(id: string): Found<OpenConfig> {
    const found = this.#files.look(this.#path(id, 'config'), (text) => {
      const config = parseContainer(text)
      if (config.id === id) return config
      throw new Error(`it is of container ${config.id}`)
    })
    const hasFiles =
      found.type === 'absent' && this.#files.list(`${this.at(id)}/upper`)?.length !== 0
    if (!hasFiles) return found
    return { type: 'damaged', reason: 'its config.json is gone', isUnread: false }
  }

  /** Nobody writes there, so what may be whole can stay for another try. */
  #name(id: string, { reason, isUnread }: Extract<Found<unknown>, { type: 'damaged' }>): void {
    const path = this.at(id)
    const { damages } = this.#files
    if (isUnread) {
      const remedy = 'the container does not run; it is looked at again when the agent is restarted'
      damages.report({ path, reason, remedy })
      return
    }
    const remedy =
      'it does not run any more; what it has written is in its folder upper: make it anew, and copy what you need'
    damages.setAside({ path, reason, remedy }, `${this.#directory}.damaged`).catch(() => undefined)
  }

  #stored(open: OpenConfig): StoredContainer {
    const { id, name } = open
    const request = this.#files.read(this.#path(id, 'request'), {
      parse: parseRequest,
      remedy: `its restart policy is lost: docker update --restart always ${name}, if that was it`,
    })
    const end = this.#files.read(this.#path(id, 'end'), {
      parse: parseState,
      remedy: `how container ${name} has ended is not known any more`,
    })
    const wanted = this.#files.read(this.#path(id, 'wanted'), {
      parse: parseWanted,
      remedy: `container ${name} is taken for one that is to run`,
    })
    return {
      ...this.#hidden.recall(open, request.type === 'value' ? request.value : {}),
      end: end.type === 'value' ? end.value : undefined,
      isWanted:
        wanted.type === 'value' ? wanted.value : wanted.type === 'absent' ? undefined : true,
    }
  }

  #path(id: string, what: keyof typeof fileNames): string {
    return `${this.at(id)}/${fileNames[what]}`
  }

  /** Makes the folder for one that is to come. */
  async prepare(id: string): Promise<void> {
    const { disk } = this.#files
    await disk.makeDirectory(this.at(id), openMode)
    await Promise.all(parts.map((part) => disk.makeDirectory(`${this.at(id)}/${part}`, openMode)))
  }

  /** It is a container from now on, also after a loss of power. Throws disk-full. */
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
    if (isHidden !== this.#hidden.isHidden(config)) await this.followHiding({ config, request })
  }

  /** Each of these is on the disk when it resolves, and throws disk-full. */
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
   * What may lie open of it is more or less than before. Its configuration comes last: by it the next agent
   * knows whether the rest was done.
   */
  async followHiding(whole: Pick<StoredContainer, 'config' | 'request'>): Promise<void> {
    const { config } = whole
    const isHidden = this.#hidden.isHidden(config)
    await this.changeRequest(whole)
    if (isHidden) {
      await this.#files.remove(this.#path(config.id, 'request'))
      // The program that started it says what it runs, and with which environment.
      await this.#files.disk.remove(`${this.at(config.id)}/${launchFiles.program}`)
    }
    await this.change(whole)
    if (isHidden !== this.#hidden.isHidden(config)) await this.followHiding(whole)
  }

  async want(id: string, isWanted: boolean): Promise<void> {
    await this.#files.write(this.#path(id, 'wanted'), isWanted ? 'yes' : 'no')
  }

  async end(config: ResolvedConfig, state: ContainerState): Promise<void> {
    const open = this.#hidden.openState(config, state)
    await this.#files.write(this.#path(config.id, 'end'), JSON.stringify(open))
  }

  /** It is started again: what was its end is none. */
  async begin(id: string): Promise<void> {
    await this.#files.remove(this.#path(id, 'end'))
  }

  /** It is no container any more when this resolves; its folder is there until `clear`. */
  async remove(id: string): Promise<void> {
    const { disk } = this.#files
    await disk.rename(this.at(id), `${this.at(id)}.gone`).catch((error: unknown) => {
      // Somebody has taken it away, or an earlier try has come so far.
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
  throw new Error('it says neither yes nor no')
}
