// Tests the volume keeper on real directories. The fake engine keeps its list in memory and creates
// directories as Docker does. An unmounted disk is simulated by replacing a directory with an empty
// directory.

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { VolumeKeeper, type VolumeSource } from '../../../agent/containers/volume-keeper.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../agent/storage/durable-files.ts'
import { reportedVolumes } from '../../../core/machine/volume/task-volumes.ts'
import type { Task } from '../../../core/object/task.ts'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'
import { waitFor } from '../../support/wait.ts'
import { makeTask } from './task.ts'

const log = (): void => undefined

/** A simulated node with an engine, a disk and an agent that can be restarted. */
class TestNode {
  readonly directory = mkdtempSync(join(tmpdir(), 'skep-keeper-'))
  #data = join(this.directory, 'engine/volumes')
  readonly #changed = new Set<() => void>()
  #listed = new Set<string>()
  keeper: VolumeKeeper
  /** The number of writes that have failed in the background. */
  failedCount = 0

  constructor(t: Test) {
    // The keeper may still be writing its file in the background.
    const patience = { maxRetries: 20, retryDelay: 20 }
    t.teardown(() => rmSync(this.directory, { recursive: true, force: true, ...patience }))
    mkdirSync(this.#data, { recursive: true })
    this.keeper = this.#start()
  }

  #start(): VolumeKeeper {
    const damages = new Damages({ disk, log })
    const files = new DurableFiles({ disk, damages, log: () => void this.failedCount++ })
    const memory = { path: join(this.directory, 'volumes.json'), files }
    return new VolumeKeeper({ source: this.#source(), clock: systemClock, memory })
  }

  #source(): VolumeSource {
    const found = (name: string) => {
      return { name, home: join(this.#data, name), directory: this.at(name) }
    }
    return {
      list: async () => [...this.#listed].map(found),
      changes: async function* (this: TestNode, signal: AbortSignal) {
        const queue = createAsyncQueue({ signal, first: [true], itemsMax: 1, summary: true })
        this.#changed.add(() => queue.push(true))
        for await (const _ of queue) yield
      }.bind(this),
      make: async ({ name }) => {
        this.make(name)
        return found(name)
      },
      remove: async (name) => this.remove(name),
    }
  }

  at(name: string): string {
    return join(this.#data, name, '_data')
  }

  make(name: string): void {
    mkdirSync(this.at(name), { recursive: true })
    this.#listed.add(name)
    for (const tell of this.#changed) tell()
  }

  remove(name: string): void {
    rmSync(join(this.#data, name), { recursive: true, force: true })
    this.#listed.delete(name)
    for (const tell of this.#changed) tell()
  }

  /** Restarts the agent and the engine, with or without the disk. */
  reboot({ hasDisk = true } = {}): void {
    const away = join(this.directory, 'disk')
    if (hasDisk && existsSync(away)) {
      rmSync(this.#data, { recursive: true })
      renameSync(away, this.#data)
    } else if (!hasDisk) {
      renameSync(this.#data, away)
      mkdirSync(this.#data)
    }
    this.#listed = new Set(readdirSync(this.#data))
    this.keeper = this.#start()
  }

  /** Restarts the engine with a new data directory, leaving the volumes in the old directory. */
  moveData(): void {
    this.#data = join(this.directory, 'engine/new')
    mkdirSync(this.#data)
    this.reboot()
  }

  /** Mounts the disk without a restart, so the engine does not notice. */
  mount(): void {
    rmSync(this.#data, { recursive: true })
    renameSync(join(this.directory, 'disk'), this.#data)
  }

  async place(task: Task): Promise<void> {
    await this.keeper.place(task, new AbortController().signal)
  }

  async look() {
    const { names, missing } = await this.keeper.look(new AbortController().signal)
    return { names, missing }
  }
}

function taskWith(name: string, isNew = true): Task {
  const mounts = [{ type: 'volume', source: name, target: '/data' }] as const
  return makeTask({ image: 'db', mounts }, { volumes: [{ name, isNew }] })
}

const missing = {
  code: 'unavailable',
  message: /is missing from this node; check that its disk is mounted/,
}

t.test('a volume is created only with permission, which is valid once', async (t) => {
  const node = new TestNode(t)
  await t.rejects(node.place(taskWith('db', false)), missing)
  t.notOk(existsSync(node.at('db')))
  const task = taskWith('db')
  await node.place(task)
  t.same(await node.look(), { names: ['db'], missing: [] })
  node.remove('db')
  t.same(await node.look(), { names: [], missing: [] }, 'no disk is missing')
  node.reboot()
  await t.rejects(node.place(taskWith('db', false)), missing)
  await t.rejects(node.place(task), { ...missing, code: 'failed-precondition' })
  t.notOk(existsSync(node.at('db')))
  await node.place(taskWith('other'))
  await node.place(taskWith('db'))
})

t.test(
  'a node without its disk creates no volumes, and recovers when the disk is mounted',
  async (t) => {
    const node = new TestNode(t)
    await node.place(taskWith('db'))
    writeFileSync(join(node.at('db'), 'table'), 'honey')
    node.reboot({ hasDisk: false })
    t.same(await node.look(), { names: [], missing: ['db'] })
    await t.rejects(node.place(taskWith('db')), missing)
    await t.rejects(node.place(taskWith('other')), missing, 'new volumes are not created either')
    node.mount()
    t.same(await node.look(), { names: ['db'], missing: [] })
    await node.place(taskWith('db', false))
    t.same(readdirSync(node.at('db')), ['table'])
    await node.place(taskWith('other'))
  },
)

t.test('an unclaimed volume is reported as missing unless its owner removed it', async (t) => {
  const node = new TestNode(t)
  node.make('db')
  writeFileSync(join(node.at('db'), 'table'), 'honey')
  const { signal } = new AbortController()
  const { present = [] } = await node.keeper.look(signal)
  t.match(present, [{ name: 'db', createdAtMs: Number }])
  t.ok(Math.abs((present[0]?.createdAtMs ?? 0) - Date.now()) < 60_000)
  // The record is written in the background.
  const memory = join(node.directory, 'volumes.json')
  await waitFor({ what: memory, timeoutMs: 10_000 }, async () => existsSync(memory))
  node.reboot({ hasDisk: false })
  t.same(await node.look(), { names: [], missing: ['db'] })
  await t.rejects(node.place(taskWith('db')), missing)
  node.reboot()
  t.same((await node.keeper.look(signal)).present, present, 'it is the same volume')
  node.remove('db')
  node.make('db')
  t.same(await node.look(), { names: ['db'], missing: [] }, 'the volume was removed and recreated')
  t.notSame((await node.keeper.look(signal)).present, present)
  node.remove('db')
  t.same(await node.look(), { names: [], missing: [] })
  const isForgotten = async (): Promise<boolean> => !readFileSync(memory, 'utf8').includes('"db"')
  await waitFor({ what: 'a list without db', timeoutMs: 10_000 }, isForgotten)
  await node.place(taskWith('db'))
  t.ok(existsSync(node.at('db')))
})

t.test('no empty volume is created after the engine changes its data directory', async (t) => {
  const node = new TestNode(t)
  await node.place(taskWith('db'))
  writeFileSync(join(node.at('db'), 'table'), 'honey')
  await node.look()
  node.moveData()
  await t.rejects(node.place(taskWith('db', false)), missing)
  t.same(await node.look(), { names: [], missing: ['db'] })
  t.notOk(existsSync(node.at('db')))
})

t.test('a mount point without its disk does not count as the volume', async (t) => {
  const node = new TestNode(t)
  await node.place(taskWith('db'))
  writeFileSync(join(node.at('db'), 'table'), 'honey')
  await node.look()
  renameSync(node.at('db'), join(node.directory, 'db'))
  mkdirSync(node.at('db'))
  t.same(await node.look(), { names: [], missing: ['db'] })
  await t.rejects(node.place(taskWith('db', false)), missing)
  rmSync(node.at('db'), { recursive: true })
  renameSync(join(node.directory, 'db'), node.at('db'))
  await node.place(taskWith('db', false))
})

t.test('a volume that was emptied in place still counts as present', async (t) => {
  const node = new TestNode(t)
  await node.place(taskWith('spool'))
  writeFileSync(join(node.at('spool'), 'mail'), 'honey')
  await node.look()
  rmSync(join(node.at('spool'), 'mail'))
  node.reboot()
  t.same(await node.look(), { names: ['spool'], missing: [] })
  await node.place(taskWith('spool', false))
})

t.test(
  'a volume that the user removed is recreated without permission from the managers',
  async (t) => {
    const node = new TestNode(t)
    await node.place(taskWith('db'))
    node.remove('db')
    await node.keeper.forget(['db'])
    node.reboot()
    t.same(await node.look(), { names: ['db'], missing: [] })
    await node.place(taskWith('db', false))
    t.ok(existsSync(node.at('db')))
    node.remove('db')
    await t.rejects(node.place(taskWith('db', false)), missing, 'once')
  },
)

t.test('a volume that the engine silently recreated is detected', async (t) => {
  const node = new TestNode(t)
  const { signal } = new AbortController()
  const placed = await node.keeper.place(taskWith('db'), signal)
  await node.keeper.confirm(placed)
  renameSync(node.at('db'), join(node.directory, 'kept, for its inode'))
  node.make('db')
  await t.rejects(node.keeper.confirm(placed), missing)
  await node.keeper.undo(placed, signal)
  t.notOk(existsSync(node.at('db')))
})

t.test(
  'watch reports changes, including a disk that was mounted without the engine noticing',
  async (t) => {
    const node = new TestNode(t)
    await node.place(taskWith('db'))
    writeFileSync(join(node.at('db'), 'table'), 'honey')
    node.reboot({ hasDisk: false })
    const stop = new AbortController()
    // The keeper's own timers do not keep a process alive.
    const awake = setInterval(() => undefined, 1_000)
    t.teardown(() => {
      stop.abort()
      clearInterval(awake)
    })
    const told = node.keeper.watch(stop.signal)[Symbol.asyncIterator]()
    const next = async () => (await told.next()).value
    t.match(await next(), { names: { length: 0 }, missing: ['db'] })
    node.make('new')
    t.match(await next(), { names: ['new'], missing: ['db'] })
    rmSync(node.at('new'), { recursive: true })
    node.mount()
    t.match(await next(), { names: ['db', 'new'], missing: { length: 0 } })
  },
)

t.test('a concurrent survey never undoes the removal of a volume', async (t) => {
  const node = new TestNode(t)
  const names = Array.from({ length: 10 }, (_, at) => `v${at}`)
  for (const name of names) await node.place(taskWith(name))
  for (const [at, name] of names.entries()) {
    writeFileSync(join(node.at(name), 'table'), 'honey')
    const survey = node.look()
    // Each volume is removed at another point of the survey.
    for (let turn = 0; turn < 4 * at; turn++) await stat(node.directory)
    node.remove(name)
    await Promise.all([node.keeper.forget([name]), survey])
  }
  const listed = await node.keeper.look(new AbortController().signal)
  t.strictSame(listed.names, names, 'tasks may create all volumes again')
  t.strictSame(reportedVolumes(listed).names, [], 'the managers are told of none')
})

t.test('a check during the removal of a protected volume records no loss', async (t) => {
  const node = new TestNode(t)
  const { data } = node.keeper
  await node.place(taskWith('db'))
  writeFileSync(join(node.at('db'), 'table'), 'honey')
  await data.change('db', (record) => ({ ...record, hasBackups: true }))
  await data.check('db')
  const { check } = await data.whileRemoving('db', async () => {
    node.remove('db')
    const check = data.check('db')
    for (let turn = 0; turn < 20; turn++) await node.look()
    t.equal(data.records.get('db')?.loss, undefined)
    await node.keeper.forget(['db'])
    return { check }
  })
  t.equal((await check).record.loss, undefined)
})

t.test('the deletion of a volume outside Skep is reported until a user accepts it', async (t) => {
  const node = new TestNode(t)
  const reported = async () =>
    reportedVolumes(await node.keeper.look(new AbortController().signal)).data
  await node.place(taskWith('db'))
  node.remove('db')
  t.equal(await node.keeper.data.whileRemoving('db', reported), undefined)
  t.strictSame(await reported(), [{ name: 'db', loss: 'missing' }])
  await node.keeper.forget(['db'])
  t.equal(await reported(), undefined)
})

t.test('a dropped copy may be created again only if a user has removed its volume', async (t) => {
  const node = new TestNode(t)
  const names = ['removed', 'moved']
  node.keeper.data.follow(
    [{ type: 'drop', id: 'g', epoch: 1, names, removedNames: ['removed'] }],
    'n1',
  )
  for (const name of names) {
    node.make(name)
    await node.keeper.discard(name, new AbortController().signal)
  }
  await node.place(taskWith('removed', false))
  await t.rejects(node.place(taskWith('moved', false)), missing)
})

for (const cause of ['a task', 'a user']) {
  t.test(`the record of a volume that ${cause} made is written after a failed write`, async (t) => {
    const node = new TestNode(t)
    const memory = join(node.directory, 'volumes.json')
    // No file can replace a directory, so writes fail as on a full disk.
    mkdirSync(memory)
    const closing = new AbortController()
    t.teardown(() => closing.abort())
    const follow = async (): Promise<void> => {
      for await (const _ of node.keeper.watch(closing.signal));
    }
    follow().catch(() => undefined)
    if (cause === 'a task') await t.rejects(node.place(taskWith('db')))
    else node.make('db')
    await waitFor({ what: 'a failed write', timeoutMs: 20_000 }, () => node.failedCount > 0)
    rmSync(memory, { recursive: true })
    await waitFor({ what: memory, timeoutMs: 20_000 }, () => existsSync(memory))
    t.match(readFileSync(memory, 'utf8'), '"db"')
  })
}
