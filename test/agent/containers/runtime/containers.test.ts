// Tests the container store without root or real launchers. It covers power failures and the
// adoption of containers after an agent restart.

import {
  closeSync,
  constants,
  mkdirSync,
  mkdtempSync,
  openSync,
  rmSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import type { ResolvedConfig } from '../../../../agent/containers/runtime/container.ts'
import type { ContainerEvent, Containers } from '../../../../agent/containers/runtime/containers.ts'
import {
  launchFiles,
  phases,
  statusWords,
} from '../../../../agent/containers/runtime/launcher/launch-status.ts'
import { Damages } from '../../../../agent/storage/damage.ts'
import { type Disk, realDisk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { below } from '../../../../core/base/random.ts'
import { seeds } from '../../../support/seeds.ts'
import { drive } from '../../storage/power-cuts.ts'
import { containerOf, openContainers } from './stored.ts'

const root = mkdtempSync(join(tmpdir(), 'skep-containers-'))
t.teardown(() => rmSync(root, { recursive: true }))
const silent: Log = () => undefined
const soon = (): AbortSignal => AbortSignal.timeout(10_000)

function open(
  directory: string,
  disk: Disk = realDisk,
  log: Log = silent,
  spare?: (id: string) => void,
): Containers {
  const files = new DurableFiles({ disk, log, damages: new Damages({ disk, log }) })
  return openContainers({ directory, files, memoryDirectory: `${directory}-memory`, log, spare })
}

/**
 * Wraps a simulated disk so that directories are also created on the real disk, which holds the
 * launcher's FIFO.
 */
function withDirectories(disk: Disk): Disk {
  return {
    ...disk,
    makeDirectory: async (path, mode) => {
      mkdirSync(path, { recursive: true })
      await disk.makeDirectory(path, mode)
    },
  }
}

t.test('acknowledged changes survive a power failure at any point', async (t) => {
  for (const seed of seeds(3)) {
    const directory = join(root, `cuts-${seed}`)
    const life = await drive({
      seed,
      operations: 12,
      open: async (disk, log) => {
        const containers = open(directory, withDirectories(disk), log)
        return {
          state: () =>
            JSON.stringify(
              containers
                .list()
                .map(({ config: { id, name, limits, endpoints }, state }) => {
                  const kept = [containers.requestOf(id), containers.isWanted(id)]
                  return [id, name, limits, endpoints, state, ...kept]
                })
                .sort(),
            ),
          operate: async (random, number) => {
            const all = containers.list()
            const id = all[below(random, Math.max(1, all.length))]?.config.id
            if (id === undefined || below(random, 3) === 0) {
              await containers.create(containerOf(number), { Image: `web:${number}` })
              return
            }
            const operations = [
              () => containers.rename(id, `renamed-${number}`),
              () => containers.limit(id, { pids: number }),
              () => containers.setWanted(id, number % 2 === 0),
              () => containers.changeRequest(id, { number }),
              () => containers.remove(id, soon()),
            ]
            await operations[below(random, operations.length)]?.()
          },
        }
      },
    })
    t.equal(life.wrong, '', `SEED=${seed}`)
    t.ok(life.cuts > 0)
  }
})

t.test('a container is found by name, ID or ID prefix', async (t) => {
  const containers = open(join(root, 'find'))
  const ids = ['aa1', 'aa2', 'bb1'].map((begin) => begin.padEnd(64, '0'))
  for (const [index, id] of ids.entries()) {
    await containers.create({ ...containerOf(index), id, name: `c${index}` })
  }
  const rows = [
    ['c1', ids[1]],
    ['/c1', ids[1]],
    [ids[2] ?? '', ids[2]],
    ['bb', ids[2]],
    ['aa', undefined],
    ['', undefined],
  ] as const
  for (const [reference, id] of rows) t.equal(containers.find(reference)?.config.id, id, reference)
  containers.close()
})

t.test('a name is reserved as soon as its container is being created', async (t) => {
  const containers = open(join(root, 'names'))
  const made = containers.create(containerOf(1))
  const other = { ...containerOf(2), name: 'c1' }
  await t.rejects(containers.create(other), { code: 'conflict', message: /"\/c1" is already in/ })
  await made
  await containers.create(containerOf(2))
  await t.rejects(containers.rename(containerOf(2).id, 'c1'), { code: 'conflict' })
  await containers.remove(containerOf(1).id, soon())
  await containers.rename(containerOf(2).id, 'c1')
  t.equal(containers.find('c1')?.config.id, containerOf(2).id)
  containers.close()
})

t.test('a change during the removal of its container fails with not-found', async (t) => {
  const { id } = containerOf(1)
  const disk: Disk = {
    ...realDisk,
    rename: async (from, to) => {
      await realDisk.rename(from, to)
      if (!to.endsWith(`${id}.gone`)) return
      await t.rejects(containers.rename(id, 'late'), { code: 'not-found' })
      await t.rejects(containers.changeRequest(id, {}), { code: 'not-found' })
    },
  }
  const containers = open(join(root, 'race'), disk)
  await containers.create(containerOf(1))
  t.plan(2)
  await containers.remove(id, soon())
  containers.close()
})

t.test('a creation that fails on a full disk leaves nothing behind', async (t) => {
  const full: Disk = {
    ...realDisk,
    open: async () => {
      throw Object.assign(new Error('no space left'), { code: 'ENOSPC' })
    },
  }
  const directory = join(root, 'full')
  const spared: string[] = []
  const containers = open(directory, full, silent, (id) => spared.push(id))
  await t.rejects(containers.create(containerOf(1)), { code: 'disk-full' })
  t.same(containers.list(), [])
  t.same(realDisk.listNow(directory), [])
  t.same(spared, [containerOf(1).image.id], 'the image is kept for the next attempt')
  containers.close()
})

/** Writes a status file as a launcher would. */
function writeStatus(
  directory: string,
  status: Partial<Readonly<Record<(typeof statusWords)[number], number>>>,
): void {
  const bytes = Buffer.alloc(statusWords.length * 8)
  for (const [at, word] of statusWords.entries()) {
    bytes.writeBigInt64LE(BigInt(status[word] ?? 0), at * 8)
  }
  writeFileSync(join(directory, launchFiles.status), bytes)
}

interface Adopted {
  readonly containers: Containers
  readonly config: ResolvedConfig
  /** The container's directory. */
  readonly directory: string
  readonly events: ContainerEvent[]
  /** Simulates a notification from the launcher. */
  readonly notify: () => void
  /** Simulates the exit of the launcher. */
  readonly end: () => void
}

/** Starts a new agent that adopts a running container. The test plays the launcher. */
async function adopt(t: Test, name: string): Promise<Adopted> {
  const config = containerOf(1)
  const before = open(join(root, name))
  await before.create(config)
  before.close()
  const directory = before.directoryOf(config.id)
  const fifo = openSync(
    join(directory, launchFiles.notify),
    constants.O_RDWR | constants.O_NONBLOCK,
  )
  writeStatus(directory, { phase: phases.running, pid: process.pid, startedSeconds: 5 })
  const containers = open(join(root, name))
  t.teardown(() => containers.close())
  const events: ContainerEvent[] = []
  containers.listen((event) => events.push(event))
  return {
    containers,
    config,
    directory,
    events,
    notify: () => void writeSync(fifo, '.'),
    end: () => closeSync(fifo),
  }
}

t.test('a new agent adopts a running container and is notified of its exit', async (t) => {
  const { containers, config, directory, events, notify, end } = await adopt(t, 'adopted')
  const running = { status: 'running', pid: process.pid, startedAtMs: 5_000 }
  t.match(containers.find(config.id)?.state, running)
  writeStatus(directory, {
    phase: phases.ended,
    startedSeconds: 5,
    wait: 3 << 8,
    endedSeconds: 9,
  })
  notify()
  const ended = { status: 'ended', pid: 0, exitCode: 3, startedAtMs: 5_000, endedAtMs: 9_000 }
  t.match(await containers.wait(config.id, soon()), ended)
  t.same(
    events.map(({ type }) => type),
    ['ended'],
  )
  end()
  const next = open(join(root, 'adopted'))
  t.match(next.find(config.id)?.state, ended, 'the exit state survives another restart')
  next.close()
})

t.test('a container counts as killed if its launcher was killed', async (t) => {
  const { containers, config, end } = await adopt(t, 'killed')
  end()
  const state = await containers.wait(config.id, soon())
  t.match(state, { status: /^ended$/, exitCode: 137, error: /its launcher process was killed/ })
})

t.test('a container that was running before a reboot has exit code 255', async (t) => {
  const config = containerOf(1)
  const before = open(join(root, 'reboot'))
  await before.create(config)
  before.close()
  writeStatus(before.directoryOf(config.id), { phase: phases.running, pid: 1 })
  writeFileSync(join(before.directoryOf(config.id), 'boot'), 'an earlier one')
  const containers = open(join(root, 'reboot'))
  const state = containers.find(config.id)?.state
  t.match(state, { status: /^ended$/, exitCode: 255, error: 'this machine was rebooted' })
  containers.close()
})
