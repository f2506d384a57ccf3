// Implements `VolumeAccess` for named volumes and pinned directories, on either runtime.

import { dirname } from 'node:path'
import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { Task } from '../../../core/object/task.ts'
import {
  handedOver,
  withDamage,
  withIdentity,
  withSeenRepository,
} from '../../../core/object/volume/backup-evidence.ts'
import { withPredecessor } from '../../../core/object/volume/data-identity.ts'
import { factsOf } from '../../../core/object/volume/data-record.ts'
import { isSourceOf } from '../../../core/object/volume/reservation.ts'
import { describeVolume, isDirectoryName } from '../../../core/object/volume/volume.ts'
import type { Clock } from '../../base/clock.ts'
import { accessPath } from '../../base/path-process.ts'
import type { Executor, MountingContainer, VolumeHost } from '../../containers/executor.ts'
import { mountOf, type VolumeKeeper } from '../../containers/volume-keeper.ts'
import type { VolumeAccess } from '../contracts.ts'
import { runTransfer } from '../files/transfers.ts'
import { weighDirectory } from '../sync/rounds.ts'
import { moveEntries, removeEntries } from './directory-moves.ts'
import { locate, requireDirectory } from './locations.ts'
import { whileFrozen, whileStopped } from './pause.ts'

export interface VolumeAccessOptions {
  readonly executor: Pick<Executor, 'volumeHost' | 'remove'>
  readonly ownId: NodeId
  readonly clock: Clock
}

/** Opens the access to this node's volumes. A node must open it only once. */
export function openVolumeAccess(options: VolumeAccessOptions): VolumeAccess {
  return new NodeVolumeAccess(options)
}

class NodeVolumeAccess implements VolumeAccess {
  readonly #options: VolumeAccessOptions
  readonly #host: VolumeHost
  readonly #keeper: VolumeKeeper

  constructor(options: VolumeAccessOptions) {
    this.#options = options
    this.#host = options.executor.volumeHost()
    this.#keeper = this.#host.keeper
  }

  readonly open: VolumeAccess['open'] = async (names, work, signal) => {
    const directories: string[] = []
    for (const name of names) directories.push(await requireDirectory(this.#keeper, name, signal))
    const ids = names.map((name) => this.identityOf(name)?.id)
    const result = await work(directories)
    // The work may have read the empty mount point of a disk that has disappeared in the meantime.
    for (const name of names) await requireDirectory(this.#keeper, name, signal)
    const replaced = names.find((name, at) => ids[at] && ids[at] !== this.identityOf(name)?.id)
    if (replaced === undefined) return result
    throw new CodedError(
      'not-found',
      `${describeVolume(replaced)} was replaced while it was being read; try again`,
    )
  }

  readonly inspect: VolumeAccess['inspect'] = async (name, signal) =>
    (await locate(this.#keeper, name, signal)).content

  readonly identify: VolumeAccess['identify'] = async (name, signal) => {
    await requireDirectory(this.#keeper, name, signal)
    return await this.#keeper.data.identify(name, this.#options.ownId)
  }

  readonly lossOf: VolumeAccess['lossOf'] = (name) => this.#keeper.data.records.get(name)?.loss

  readonly identityOf: VolumeAccess['identityOf'] = (name) =>
    this.#keeper.data.records.get(name)?.identity

  readonly factsOf: VolumeAccess['factsOf'] = (name) => factsOf(this.#keeper.data.records.get(name))

  readonly adopt: VolumeAccess['adopt'] = async (name, identity, signal) => {
    await requireDirectory(this.#keeper, name, signal)
    await this.#keeper.data.change(name, (record) => withIdentity(record, identity))
  }

  // The backup has succeeded even if this node's disk is full.
  readonly markBackedUp: VolumeAccess['markBackedUp'] = (name) =>
    this.#keeper.data
      .change(name, (record) => ({ ...record, hasBackups: true }))
      .catch(() => undefined)

  readonly markBackupDamaged: VolumeAccess['markBackupDamaged'] = async (
    name,
    target,
    isDamaged,
  ) => {
    const { identity, damagedTargets = [] } = this.#keeper.data.records.get(name) ?? {}
    if (identity === undefined || damagedTargets.includes(target) === isDamaged) return false
    await this.#keeper.data
      .change(name, (record) => withDamage(record, target, isDamaged))
      .catch(() => undefined)
    return true
  }

  readonly noteRepository: VolumeAccess['noteRepository'] = (name, seen) =>
    this.#keeper.data
      .change(name, (record) => withSeenRepository(record, seen))
      .catch(() => undefined)

  readonly repositoriesOf: VolumeAccess['repositoriesOf'] = (name) =>
    handedOver(this.#keeper.data.records.get(name))

  readonly damagedTargetsOf: VolumeAccess['damagedTargetsOf'] = (name) =>
    this.#keeper.data.records.get(name)?.damagedTargets ?? []

  readonly inheritBackups: VolumeAccess['inheritBackups'] = (name, repositories, damagedTargets) =>
    this.#keeper.data
      .change(name, ({ damagedTargets: _earlier, ...record }) => ({
        ...record,
        ...(!equal(repositories, record.repositories ?? []) && { repositories }),
        ...(damagedTargets.length > 0 && { damagedTargets }),
      }))
      .catch(() => undefined)

  readonly markMoved: VolumeAccess['markMoved'] = (name) =>
    this.#keeper.data.change(name, (record) => ({ ...record, loss: 'moved' }))

  readonly accept: VolumeAccess['accept'] = async (name, signal) => {
    const keeper = this.#keeper
    const isIntact = async (): Promise<boolean> =>
      (await locate(keeper, name, signal)).directory !== undefined
    const work = async (): Promise<void> => {
      // A restore may have brought the data back while this call was waiting for its turn.
      if (await isIntact()) return
      const former = this.identityOf(name)
      // The next task creates a volume that the engine has lost, because only the task has its options.
      if (isDirectoryName(name) || keeper.isListed(name)) await this.create(name, [], signal)
      else await keeper.forget([name])
      if (!(await isIntact())) return
      const identity = await this.identify(name, signal)
      if (former === undefined || (await this.inspect(name, signal)) !== 'filled') return
      await keeper.data.change(name, (record) => ({
        ...record,
        identity: withPredecessor(identity, former),
      }))
    }
    if (await isIntact()) return
    await this.paused({ names: [name], policy: { type: 'stop' } }, work, signal)
  }

  readonly weigh: VolumeAccess['weigh'] = (name, signal) =>
    this.open([name], ([directory = '']) => weighDirectory(directory, signal), signal)

  readonly keptOf: VolumeAccess['keptOf'] = (from) =>
    [...this.#keeper.data.records].flatMap(([name, { setAside, undo, ageMs = 0 }]) =>
      setAside?.from === from ? { ...setAside, ...undo, name, ageMs } : [],
    )

  readonly markRestored: VolumeAccess['markRestored'] = async (from, aside) => {
    for (const { name, cause } of this.keptOf(from)) {
      if (name === aside || cause !== 'restored') continue
      await this.#keeper.data.change(name, (record) => ({
        ...record,
        undo: { ...record.undo, isSuperseded: true },
      }))
    }
  }

  readonly hostPathOf: VolumeAccess['hostPathOf'] = (name) => this.#keeper.hostPathOf(name)

  readonly create: VolumeAccess['create'] = async (name, tasks, signal) => {
    const keeper = this.#keeper
    if ((await locate(keeper, name, signal)).directory !== undefined) return
    await keeper.data.end(name)
    const options = tasks.map((task) => optionsOf(task, name)).find(({ volume }) => volume)
    const directory = isDirectoryName(name)
      ? name
      : (await keeper.create({ name, ...options }, signal)).device
    if (directory !== undefined) await makeDirectory(directory)
    await requireDirectory(this.#keeper, name, signal)
  }

  readonly remove: VolumeAccess['remove'] = async (name, _permit, signal) => {
    const users = await this.#usersOf([name], signal)
    const isNamed = !isDirectoryName(name)
    refuseUsers(
      name,
      users.filter(({ isRunning, taskId }) => isRunning || (isNamed && taskId === undefined)),
    )
    const { content, directory } = await locate(this.#keeper, name, signal)
    // The permit does not cover other files that have taken the volume's place.
    if (content === 'foreign') return
    const found = isNamed ? await this.#keeper.find(name, signal) : undefined
    // An engine keeps the files of a volume that is bound to a directory.
    if (directory !== undefined && found?.directory === undefined) await removeEntries(directory)
    if (isNamed) {
      // A failover leaves the anonymous volumes of the old tasks behind too.
      const task = this.keptOf(name).length > 0 ? 'unknown' : undefined
      for (const { taskId } of users)
        if (taskId) await this.#options.executor.remove(taskId, signal, task)
      await this.#keeper.discard(name, signal)
    } else if (directory !== undefined) {
      // A mount point cannot be removed, and remains as an empty directory.
      await accessPath('rmdir', [name]).catch(() => undefined)
    }
    await this.#keeper.data.end(name)
  }

  readonly setAside: VolumeAccess['setAside'] = async (name, { suffix, cause, paths }, signal) => {
    const aside = `${name}_${suffix}`
    const weightBytes = await this.open(
      [name],
      ([directory = '']) => weighDirectory(directory, signal, paths),
      signal,
    )
    await this.create(aside, [], signal)
    // A repetition keeps the first record, because some files have already left the volume.
    const setAside = { from: name, cause, weightBytes, ...(paths && { isPartial: true }) }
    const undo = cause === 'restored' && {
      undo: defined({ identity: this.identityOf(name), paths }),
    }
    await this.#keeper.data.change(aside, (record) => ({ setAside, ageMs: 0, ...undo, ...record }))
    await this.moveFiles(name, aside, signal, paths)
    return aside
  }

  readonly moveFiles: VolumeAccess['moveFiles'] = async (from, to, signal, paths) => {
    for (const name of [from, to]) refuseUsers(name, await this.#writersOf([name], signal))
    const move = ([source = '', target = '']: readonly string[]): Promise<void> =>
      paths === undefined
        ? moveEntries(source, target)
        : runTransfer({ type: 'move', from: source, to: target, paths }, signal)
    await this.open([from, to], move, signal)
  }

  readonly users: VolumeAccess['users'] = async (names, signal) =>
    (await this.#usersOf(names, signal)).flatMap(({ name, isRunning }) => (isRunning ? name : []))

  readonly paused: VolumeAccess['paused'] = ({ names, policy }, work, signal) => {
    const { clock } = this.#options
    const run = async (): ReturnType<typeof work> => {
      const common = { names, host: this.#host, clock, signal }
      const writers = await this.#writersOf(names, signal)
      if (policy.type === 'freeze') {
        const frozen = { ...common, writers, limitMs: policy.limitMs }
        return await this.open(
          names,
          (directories) => whileFrozen({ ...frozen, directories }, work),
          signal,
        )
      }
      const users = (): Promise<readonly MountingContainer[]> => this.#usersOf(names, signal)
      return await whileStopped({ ...common, writers, users }, work)
    }
    return this.#keeper.gate.pause(names, run, signal)
  }

  readonly reserve: VolumeAccess['reserve'] = (names, reason, owner) =>
    this.#keeper.gate.reserve(names, reason, owner)

  readonly fetchImages: VolumeAccess['fetchImages'] = async (tasks, signal) => {
    for (const task of tasks) await this.#host.fetchImage(task, signal)
  }

  /** Returns the running and stopped containers that use the volumes, with only those mounts. */
  async #usersOf(
    names: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly MountingContainer[]> {
    return (await this.#host.containers(signal)).flatMap((container) => {
      const mounts = container.mounts.filter(({ source }) =>
        names.some((name) => isSourceOf(source, name)),
      )
      return mounts.length === 0 ? [] : { ...container, mounts }
    })
  }

  async #writersOf(
    names: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly MountingContainer[]> {
    return (await this.#usersOf(names, signal)).filter(
      ({ isRunning, mounts }) => isRunning && mounts.some(({ isReadOnly }) => !isReadOnly),
    )
  }
}

async function makeDirectory(path: string): Promise<void> {
  await accessPath('makeDirectory', [path])
  await accessPath('syncDirectory', [dirname(path)])
}

/** Returns the options of the task's mount of a volume. The mount's source may be a template. */
function optionsOf(task: Task, name: string): ReturnType<typeof mountOf> {
  const { mounts = [] } = task.spec.container
  const matches = (source: string): boolean => {
    const [from, to] = [source.indexOf('{{'), source.lastIndexOf('}}') + 2]
    return from >= 0 && name.startsWith(source.slice(0, from)) && name.endsWith(source.slice(to))
  }
  const exact = mounts.find(({ source }) => source === name)
  return mountOf(task, (exact ?? mounts.find(({ source = '' }) => matches(source)))?.source ?? name)
}

function refuseUsers(name: string, [user]: readonly MountingContainer[]): void {
  if (user === undefined) return
  const text = `container ${user.name} uses ${describeVolume(name)}; ${user.isRunning ? 'stop' : 'remove'} that container`
  throw new CodedError('conflict', text)
}
