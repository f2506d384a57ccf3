// Interrupts a restore before each of its steps, on real directories.

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { Damages } from '../../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import { moveEntries } from '../../../../agent/volume/access/directory-moves.ts'
import { Staging, type StagingOptions } from '../../../../agent/volume/backups/staging.ts'
import { movePaths } from '../../../../agent/volume/files/tree-transfer.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const { signal } = new AbortController()
const identity = { id: 'data', epoch: 2, nodeId: 'n'.repeat(25) }
const common = { identify: async () => identity, isIntact: true, tasks: [], signal }
const [oldFiles, newFiles] = [
  { both: 'old', old: 'old' },
  { both: 'new', new: 'new' },
]

function fill(directory: string, files: Readonly<Record<string, string>>): void {
  mkdirSync(directory, { recursive: true })
  for (const [name, text] of Object.entries(files)) writeFileSync(join(directory, name), text)
}

function read(directory: string): Readonly<Record<string, string>> {
  const names = readdirSync(directory)
  return Object.fromEntries(
    names.map((name) => [name, readFileSync(join(directory, name), 'utf8')]),
  )
}

async function move(from: string, to: string, paths?: readonly string[]): Promise<void> {
  if (paths === undefined) await moveEntries(from, to)
  else movePaths({ from, to, paths })
}

function setUp(t: Test) {
  const [root, path] = [scratchDirectory(t), join(scratchDirectory(t), 'record')]
  const volume = join(root, 'data')
  const reserved = new Set<string>()
  const adopted = new Map<string, unknown>()
  fill(volume, oldFiles)
  /** Starts an agent. `onStep` runs before and after each change, and may throw. */
  const updated: unknown[] = []
  const start = (onStep: (name: string) => void = () => undefined): Staging => {
    const step = async <T>(name: string, work: () => T | Promise<T>): Promise<T> => {
      onStep(name)
      const result = await work()
      onStep(name)
      return result
    }
    const access: StagingOptions['access'] = {
      hostPathOf: () => undefined,
      adopt: (name, given) => step('adopt', () => void adopted.set(name, given)),
      open: (names, work) => work(names),
      create: (name) => step('create', () => fill(name, {})),
      inspect: async (name) =>
        !existsSync(name) ? 'absent' : readdirSync(name).length === 0 ? 'empty' : 'filled',
      moveFiles: (from, to, _, paths) => step('moveFiles', () => move(from, to, paths)),
      markRestored: async () => undefined,
      paused: (_, work) => step('paused', () => work(signal)),
      remove: (name) => step('remove', () => rmSync(name, { recursive: true, force: true })),
      reserve: ([name = ''], reason) =>
        step('reserve', () => void (reason ? reserved.add(name) : reserved.delete(name))),
      setAside: async (name, { suffix, paths }) => {
        fill(`${name}_${suffix}`, {})
        await step('setAside', () => move(name, `${name}_${suffix}`, paths))
        return `${name}_${suffix}`
      },
    }
    const log = (): void => undefined
    const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
    const removeUsers = async (): Promise<void> => undefined
    const updateCopies = (name: string): void => void updated.push(adopted.get(name))
    const options = { access, files, path, removeUsers, updateCopies }
    return new Staging({ ...options, clock: systemClock, closing: signal })
  }
  const restore = async (staging: Staging): Promise<void> => {
    await staging.replace(volume, { ...common, fill: async (staged) => fill(staged, newFiles) })
    await staging.settle()
  }
  const all = (): readonly object[] => readdirSync(root).map((name) => read(join(root, name)))
  return { volume, reserved, adopted, updated, start, restore, all }
}

t.test('after a crash at any step, a task sees only the old or the restored files', async (t) => {
  const outcomes = new Set<number>()
  for (let crashAt = 0, isDone = false; !isDone; crashAt++) {
    const { volume, reserved, adopted, updated, start, restore, all } = setUp(t)
    let steps = 0
    const crash = (): void => {
      if (steps++ >= crashAt) throw new Error('crash')
    }
    isDone = await restore(start(crash)).then(
      () => true,
      () => false,
    )
    const visible = reserved.has(volume) ? undefined : read(volume)
    if (visible) t.same(visible, 'new' in visible ? newFiles : oldFiles, `before step ${crashAt}`)
    if (visible) t.equal(adopted.has(volume), 'new' in visible)
    await start().settle()
    t.same(adopted.get(volume), all().length === 1 ? undefined : identity)
    t.same(all(), all().length === 1 ? [oldFiles] : [newFiles, oldFiles], `after step ${crashAt}`)
    t.same(updated.at(-1), adopted.get(volume), 'a round follows every exchange')
    t.same([...reserved], [])
    outcomes.add(all().length)
  }
  t.same([...outcomes], [1, 2])
})

t.test('the identity is chosen after the download, while the tasks are stopped', async (t) => {
  const { volume, start } = setUp(t)
  const steps: string[] = []
  await start((name) => void steps.push(name)).replace(volume, {
    isIntact: true,
    tasks: [],
    signal,
    fill: async () => void steps.push('fill'),
    identify: async () => {
      steps.push('identify')
      return identity
    },
  })
  t.same(steps.slice(2, 5), ['fill', 'paused', 'identify'])
})

t.test('if the old files cannot be set aside, the tasks continue with them', async (t) => {
  const { reserved, start, restore, all } = setUp(t)
  const staging = start((name) => {
    if (name === 'setAside') throw new CodedError('failed-precondition', 'the disk is full')
  })
  await t.rejects(restore(staging), /the disk is full/)
  await staging.settle()
  t.same({ all: all(), reserved: [...reserved] }, { all: [oldFiles], reserved: [] })
})

for (const [kind, paths, after] of [
  ['all files', undefined, [newFiles, oldFiles]],
  ['single paths', ['both', 'new'], [{ ...newFiles, old: 'old' }, { both: 'old' }]],
] as const) {
  t.test(`an undo of ${kind} loses no file, whichever step crashes or is refused`, async (t) => {
    const outcomes = new Set<boolean>()
    for (let crashAt = -1, isDone = false; !isDone; crashAt++) {
      const { volume, reserved, start, all } = setUp(t)
      fill(`${volume}_kept`, newFiles)
      let steps = 0
      const staging = start((name) => {
        if (crashAt < 0 && name === 'setAside') throw new CodedError('conflict', 'refused')
        if (crashAt >= 0 && steps++ >= crashAt) throw new Error('crash')
      })
      isDone = await staging.swapIn(volume, `${volume}_kept`, { ...common, paths }).then(
        () => true,
        () => false,
      )
      if (!reserved.has(volume)) t.same(read(volume), 'new' in read(volume) ? after[0] : oldFiles)
      await start().settle()
      const isUndone = 'new' in read(volume)
      t.same(
        [all(), reserved.size],
        [isUndone ? after : [oldFiles, newFiles], 0],
        `step ${crashAt}`,
      )
      outcomes.add(isUndone)
    }
    t.same([...outcomes], [false, true])
  })
}
