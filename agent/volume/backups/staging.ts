// Manages the temporary volumes into which backups are restored, and swaps restored files into the
// real volume. A record on disk lets the next agent finish the swap or remove the temporary volumes.
//
//   record                    after a crash
//   temporary volumes         They are removed. The real volume has not been touched.
//   + swap                    The volume is reserved, so no task starts. Its old files are set aside,
//   + swap.isSetAside         and the restored files are moved in and get their identity.
//
// An undo swaps in the volume that was set aside. That volume is recorded as temporary only together
// with its swap, so it is never removed before its files have left it.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import type { Task } from '../../../core/object/task.ts'
import type { DataIdentity } from '../../../core/object/volume/data-identity.ts'
import { decideDestruction } from '../../../core/object/volume/destruction.ts'
import { isDirectoryName } from '../../../core/object/volume/volume.ts'
import { optional } from '../../../net/wire/check.ts'
import { readDataIdentity, readSelectedPaths } from '../../../net/wire/data-messages.ts'
import type { Clock } from '../../base/clock.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import type { VolumeAccess } from '../contracts.ts'
import { unusedSuffix } from '../copies/round-receiver.ts'
import { runTransfer } from '../files/transfers.ts'
import { checkSwapRoom, isMountPoint, yieldLostAndFound } from './swap-room.ts'

export interface StagingOptions {
  readonly access: VolumeAccess
  readonly files: DurableFiles
  readonly path: string
  readonly clock: Clock
  /** Starts a round to each copy of the volume. */
  readonly updateCopies: (name: string) => void
  /** Removes the containers that may use the temporary volumes. */
  readonly removeUsers: (signal: AbortSignal) => Promise<void>
  /** Aborts when the agent stops. A client that disconnects must not interrupt a swap. */
  readonly closing: AbortSignal
}

export interface Exchange {
  /** Returns the identity of the new files. Runs while the tasks are stopped, before the swap. */
  readonly identify: () => Promise<DataIdentity>
  /** False if the volume is absent or has lost its data. */
  readonly isIntact: boolean
  readonly tasks: readonly Task[]
  /** Only these paths are exchanged, which requires an intact volume. */
  readonly paths?: readonly string[] | undefined
  /** Has no effect once the swap has begun. */
  readonly signal: AbortSignal
}

export interface Replacement extends Exchange {
  /** Writes the new files into the temporary volume. Throws `disk-full`. */
  readonly fill: (staged: string) => Promise<void>
}

interface StagingRecord {
  readonly names: readonly string[]
  /** The directory that contains the temporary volume, and is reserved until that is removed. */
  readonly within?: string
  readonly swap?: Swap
}

interface Swap {
  readonly name: string
  readonly suffix: string
  readonly isSetAside: boolean
  /** Absent if a released agent began the swap. */
  readonly identity?: DataIdentity
  readonly paths?: readonly string[]
}

const owner = 'restore'
const reason = 'a backup is being restored into it'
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

  /** Reports whether an unfinished restore may have changed the volume's files. */
  isChanging(name: string): boolean {
    return name === this.#record?.swap?.name || name === this.#record?.within
  }

  /** Creates an empty temporary volume for each name. Call `settle` before and afterwards. */
  async create(volumes: readonly string[], signal: AbortSignal): Promise<readonly string[]> {
    const { access, clock } = this.#options
    const suffix = Buffer.from(clock.randomBytes(4)).toString('hex')
    const names = volumes.map((name) => `${name}_restoring-${suffix}`)
    await this.#save({ ...this.#record, names })
    for (const name of names) await access.create(name, [], signal)
    return names
  }

  /**
   * Replaces the files of a volume. Returns the name of the volume that holds the old files, if there
   * were any. Call `settle` before and afterwards.
   */
  async replace(name: string, replacement: Replacement): Promise<string | undefined> {
    const { access } = this.#options
    const { fill, paths, signal } = replacement
    const path = access.hostPathOf(name) ?? name
    const [staged = ''] = await this.create([name], signal)
    try {
      await fill(staged)
    } catch (error) {
      if (!hasCode(error, 'disk-full') || !isMountPoint(path) || paths !== undefined) throw error
      await this.settle()
      await this.#requireEmpty(name, error)
      return await this.#whileStopped(name, async () => {
        await this.#requireEmpty(name, error)
        return await this.#fillWithin({ name, path }, replacement)
      })
    }
    return await this.swapIn(name, staged, replacement)
  }

  /** Works like `replace` with the files of an existing volume, which `settle` then removes. */
  async swapIn(name: string, source: string, exchange: Exchange): Promise<string | undefined> {
    const { access } = this.#options
    const { isIntact, paths, signal } = exchange
    const path = access.hostPathOf(name) ?? name
    if (isIntact || isDirectoryName(path)) {
      const check = ([from = '', to = path]: readonly string[]): Promise<void> =>
        checkSwapRoom(to, from, signal, paths)
      await access.open(isIntact ? [source, name] : [source], check, signal)
    }
    await this.#checkPaths(name, exchange)
    return await this.#whileStopped(name, () => this.#swap(name, source, exchange))
  }

  /** Finishes an interrupted swap, and removes the temporary volumes. */
  async settle(): Promise<void> {
    const { access, files, path, removeUsers, closing } = this.#options
    if (this.#record === undefined) return
    const { names, within, swap } = this.#record
    if (swap !== undefined) {
      await this.#whileStopped(swap.name, () =>
        this.#exchange({ ...this.#record, names, swap }, []),
      )
    }
    await removeUsers(closing)
    const permit = decideDestruction({ type: 'temporary' })
    for (const name of names) await access.remove(name, permit, closing)
    if (within !== undefined) await access.reserve([within], undefined, owner)
    await files.remove(path)
    this.#record = undefined
  }

  /** Runs an exchange. Until the next round, no copy can take over without undoing it. */
  #whileStopped<T>(name: string, work: () => Promise<T>): Promise<T> {
    const { access, closing, updateCopies } = this.#options
    const exchange = access.paused({ names: [name], policy: stop }, work, closing)
    return exchange.finally(() => updateCopies(name))
  }

  async #checkPaths(name: string, { paths, signal }: Exchange): Promise<void> {
    if (paths === undefined) return
    const check = ([root = '']: readonly string[]): Promise<void> =>
      runTransfer({ type: 'check', root, paths }, signal)
    await this.#options.access.open([name], check, signal)
  }

  async #requireEmpty(name: string, cause: unknown): Promise<void> {
    const { access, closing } = this.#options
    if (['absent', 'empty'].includes(await access.inspect(name, closing))) return
    const text = `${reasonOf(cause)}; to restore directly onto the disk at ${name}, first stop its service and move its files elsewhere`
    throw new CodedError('disk-full', text)
  }

  /** Restores onto an empty disk whose parent file system is too small for the temporary files. */
  async #fillWithin(
    { name, path }: { readonly name: string; readonly path: string },
    { identify, tasks, fill, signal }: Replacement,
  ): Promise<undefined> {
    const identity = await identify()
    await this.#save({ names: [], within: name })
    await this.#options.access.reserve([name], reason, owner)
    const [staged = ''] = await this.create([`${path}/.skep`], signal)
    await fill(staged)
    await yieldLostAndFound(path, staged)
    const swap = { name, suffix: '', isSetAside: true, identity }
    await this.#exchange({ names: [staged], within: name, swap }, tasks)
    await this.settle()
  }

  async #swap(name: string, source: string, exchange: Exchange): Promise<string | undefined> {
    const { access, closing } = this.#options
    const { identify, isIntact, paths, tasks, signal } = exchange
    const temporary = this.#record?.names ?? []
    const suffix = await unusedSuffix(this.#options, name, closing)
    // The tasks may have changed the volume since the first check.
    await this.#checkPaths(name, exchange)
    const swap = {
      name,
      suffix,
      isSetAside: false,
      identity: await identify(),
      ...defined({ paths }),
    }
    signal.throwIfAborted()
    try {
      return await this.#exchange({ names: [source], swap }, tasks)
    } catch (error) {
      // With these codes, no file has left the volume, so its tasks can continue with intact data.
      const isRefused = isIntact && hasCode(error, 'conflict', 'failed-precondition')
      if (!isRefused || this.#record?.swap?.isSetAside !== false) throw error
      await access.reserve([name], undefined, owner)
      await this.#save({ names: [...temporary, `${name}_${suffix}`] })
      throw error
    }
  }

  async #exchange(
    { swap, ...rest }: StagingRecord & { readonly swap: Swap },
    tasks: readonly Task[],
  ): Promise<string | undefined> {
    const { access, closing } = this.#options
    const { name, suffix, identity, paths } = swap
    await this.#save({ ...rest, swap })
    await access.reserve([name], reason, owner)
    await access.create(name, tasks, closing)
    // The undo of single paths needs their record even if none of them existed.
    const hasOld =
      !swap.isSetAside &&
      (paths !== undefined || (await access.inspect(name, closing)) === 'filled')
    const aside = hasOld
      ? await access.setAside(name, { suffix, cause: 'restored', ...defined({ paths }) }, closing)
      : undefined
    await this.#save({ ...rest, swap: { ...swap, isSetAside: true } })
    for (const staged of rest.names) await access.moveFiles(staged, name, closing, paths)
    await access.markRestored(name, `${name}_${suffix}`)
    if (identity !== undefined) await access.adopt(name, identity, closing)
    if (rest.within === undefined) await access.reserve([name], undefined, owner)
    await this.#save(rest)
    return aside
  }

  async #save(next: StagingRecord): Promise<void> {
    await this.#options.files.write(this.#options.path, JSON.stringify(next))
    this.#record = next
  }
}

function parse(json: string): StagingRecord {
  const { names, within, swap } = record(JSON.parse(json))
  const rest = { names: list(names).map(text), ...defined({ within: text(within) || undefined }) }
  if (swap === undefined) return rest
  const { name, suffix, isSetAside, identity, paths } = record(swap)
  const adopted = defined({
    identity: optional(readDataIdentity)(identity, 'identity'),
    paths: optional(readSelectedPaths)(paths, 'paths'),
  })
  return {
    ...rest,
    swap: { name: text(name), suffix: text(suffix), isSetAside: isSetAside === true, ...adopted },
  }
}
