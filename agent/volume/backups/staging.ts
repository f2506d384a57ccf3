// Manages the temporary volumes into which backups are restored, and swaps restored files into the
// real volume. A record on disk lets the next agent finish the swap or remove the temporary volumes.
//
//   record                    after a crash
//   temporary volumes         They are removed. The real volume has not been touched.
//   + swap                    The volume is reserved, so no task starts. Its old files are set aside,
//   + swap.isSetAside         and the restored files are moved in.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import { formatTime } from '../../../core/base/time.ts'
import type { Task } from '../../../core/object/task.ts'
import { decideDestruction } from '../../../core/object/volume/destruction.ts'
import type { Clock } from '../../base/clock.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import type { VolumeAccess } from '../contracts.ts'

export interface StagingOptions {
  readonly access: Omit<VolumeAccess, 'open' | 'users' | 'fetchImages'>
  readonly files: DurableFiles
  readonly path: string
  readonly clock: Pick<Clock, 'nowMs' | 'randomBytes'>
  /** Removes the containers that may use the temporary volumes. */
  readonly removeUsers: (signal: AbortSignal) => Promise<void>
  /** Aborts when the agent stops. A client that disconnects must not interrupt a swap. */
  readonly closing: AbortSignal
}

interface StagingRecord {
  readonly names: readonly string[]
  readonly swap?: Swap
}

interface Swap {
  readonly name: string
  readonly suffix: string
  readonly isSetAside: boolean
}

const owner = 'restore'
const stop = { type: 'stop' } as const

export class Staging {
  readonly #options: StagingOptions
  #record: StagingRecord | undefined

  constructor(options: StagingOptions) {
    const remedy = 'a restore was interrupted; run "agent volume restore" again'
    const found = options.files.read(options.path, { parse, remedy })
    this.#options = options
    this.#record = found.type === 'value' ? found.value : undefined
  }

  /** Reports whether `settle` has work to do. */
  get isUnsettled(): boolean {
    return this.#record !== undefined
  }

  /** Creates an empty temporary volume for each name. Call `settle` before and afterwards. */
  async create(volumes: readonly string[], signal: AbortSignal): Promise<readonly string[]> {
    const { access, clock } = this.#options
    const suffix = Buffer.from(clock.randomBytes(4)).toString('hex')
    const names = volumes.map((name) => `${name}_restoring-${suffix}`)
    await this.#save({ names })
    for (const name of names) await access.create(name, [], signal)
    return names
  }

  /**
   * Replaces the files of a volume with those of the temporary volume. Returns the name of the volume
   * that holds the old files, if there were any. The signal has no effect once the swap has begun.
   */
  async swap(
    name: string,
    { tasks, signal }: { readonly tasks: readonly Task[]; readonly signal: AbortSignal },
  ): Promise<string | undefined> {
    const { access, clock, closing } = this.#options
    const date = formatTime(clock.nowMs()).slice(0, 19).replace(/[-:]/g, '').replace('T', '-')
    const work = async (): Promise<string | undefined> => {
      if ((await access.inspect(`${name}_before-${date}`, closing)) !== 'absent') {
        throw new CodedError('conflict', `${name}_before-${date} already exists; try again`)
      }
      signal.throwIfAborted()
      const swap = { name, suffix: `before-${date}`, isSetAside: false }
      try {
        return await this.#exchange(swap, tasks)
      } catch (error) {
        // With these codes, no file has left the volume, so its tasks can continue.
        const isRefused = hasCode(error, 'conflict', 'failed-precondition')
        if (!isRefused || this.#record?.swap?.isSetAside !== false) throw error
        await access.reserve([name], undefined, owner)
        await this.#save({ names: [...this.#record.names, `${name}_${swap.suffix}`] })
        throw error
      }
    }
    return await access.paused({ names: [name], policy: stop }, work, closing)
  }

  /** Finishes an interrupted swap, and removes the temporary volumes. */
  async settle(): Promise<void> {
    const { access, files, path, removeUsers, closing } = this.#options
    if (this.#record === undefined) return
    const { names, swap } = this.#record
    if (swap !== undefined) {
      const request = { names: [swap.name], policy: stop }
      await access.paused(request, () => this.#exchange(swap, []), closing)
    }
    await removeUsers(closing)
    for (const name of names)
      await access.remove(name, decideDestruction({ type: 'temporary' }), closing)
    await files.remove(path)
    this.#record = undefined
  }

  async #exchange(swap: Swap, tasks: readonly Task[]): Promise<string | undefined> {
    const { access, closing } = this.#options
    const { name, suffix } = swap
    const names = this.#record?.names ?? []
    await this.#save({ names, swap })
    await access.reserve([name], 'a backup is being restored into it', owner)
    await access.create(name, tasks, closing)
    const hasOld = !swap.isSetAside && (await access.inspect(name, closing)) === 'filled'
    const aside = hasOld
      ? await access.setAside(name, { suffix, cause: 'restored' }, closing)
      : undefined
    await this.#save({ names, swap: { ...swap, isSetAside: true } })
    for (const staged of names) await access.moveFiles(staged, name, closing)
    await access.reserve([name], undefined, owner)
    await this.#save({ names })
    return aside
  }

  async #save(next: StagingRecord): Promise<void> {
    await this.#options.files.write(this.#options.path, JSON.stringify(next))
    this.#record = next
  }
}

function parse(json: string): StagingRecord {
  const value = record(JSON.parse(json))
  const names = list(value['names']).map(text)
  if (value['swap'] === undefined) return { names }
  const { name, suffix, isSetAside } = record(value['swap'])
  return {
    names,
    swap: { name: text(name), suffix: text(suffix), isSetAside: isSetAside === true },
  }
}
