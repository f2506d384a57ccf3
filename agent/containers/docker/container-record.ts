// Remembers what Docker does not record about this node's containers: which of them were ended by a
// reboot or a restart of Docker, and which tasks' containers were removed to free disk space.
//
// Docker reports a container that it stopped itself like one whose program exited, and a machine
// without a clock battery makes timestamps useless. Each run of the engine is therefore identified
// by a value. A container was interrupted if its exit is first seen in a later run.

import { hasCode, reasonOf } from '../../../core/base/error.ts'
import type { TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { number, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { statIfAny } from '../../base/async-files.ts'
import { bootId } from '../../base/boot-id.ts'
import { readTextAtStartup } from '../../base/startup-files.ts'
import { removeIfPossible, writeVolatile } from '../../base/volatile-file.ts'
import type { Exit } from '../executor.ts'
import { DockerClient } from './docker-client.ts'

export class ContainerRecord {
  readonly #path: string | undefined
  readonly #log: Log
  /** The engine run in which the containers were last listed. */
  #run: string | undefined
  /** For each container whose exit has been seen, whether the container was interrupted. */
  readonly #exits = new Map<string, boolean>()
  /** The exit times of the tasks whose containers were removed to free disk space. */
  readonly #reclaimed = new Map<string, number>()
  #saved = ''

  /** Without a path, the record lasts only as long as this process. */
  constructor({ path, log }: { readonly path: string | undefined; readonly log: Log }) {
    this.#path = path
    this.#log = log
    if (path === undefined) return
    // A missing or damaged file matches no run. The usual reason is a power failure.
    const stored = record(parseJson(readTextAtStartup(path)))
    this.#run = text(stored['run'])
    for (const [id, is] of Object.entries(record(stored['exits']))) this.#exits.set(id, is === true)
    for (const [id, atMs] of Object.entries(record(stored['reclaimed']))) {
      this.#reclaimed.set(id, number(atMs))
    }
  }

  /** Reports whether the containers were last listed in another run of the engine. */
  isNewRun(run: string): boolean {
    return this.#run !== undefined && this.#run !== run
  }

  /** Records a complete list of the containers that have exited. */
  noteList(run: string, endedIds: readonly string[]): void {
    const isInterrupted = this.isNewRun(run)
    const exits = endedIds.map((id) => [id, this.#exits.get(id) ?? isInterrupted] as const)
    this.#run = run
    this.#exits.clear()
    for (const [id, is] of exits) this.#exits.set(id, is)
    this.#save()
  }

  /** Records a container's exit, unless the exit is already known. */
  noteExit(id: string, isInterrupted: boolean): void {
    if (!this.#exits.has(id)) this.#exits.set(id, isInterrupted)
    this.#save()
  }

  /** Adds the cause to the exit of an interrupted container. */
  explain(id: string, exit: Exit): Exit {
    if (this.#exits.get(id) !== true) return exit
    return { ...exit, error: 'this machine was rebooted or Docker was restarted', cause: 'machine' }
  }

  noteReclaimed(taskId: TaskId, endedAtMs: number): void {
    this.#reclaimed.set(taskId, endedAtMs)
    this.#save()
  }

  /** Returns the task's exit time if its container was removed to free disk space. */
  reclaimedAtMs(taskId: TaskId): number | undefined {
    return this.#reclaimed.get(taskId)
  }

  forget(taskId: TaskId, containerId: string | undefined): void {
    this.#reclaimed.delete(taskId)
    if (containerId !== undefined) this.#exits.delete(containerId)
    this.#save()
  }

  /** Removes the record's file. */
  async erase(): Promise<void> {
    if (this.#path !== undefined) await removeIfPossible(this.#path)
  }

  #save(): void {
    const exits = Object.fromEntries(this.#exits)
    const reclaimed = Object.fromEntries(this.#reclaimed)
    const content = JSON.stringify({ run: this.#run, exits, reclaimed })
    if (this.#path === undefined || content === this.#saved) return
    this.#saved = content
    writeVolatile(this.#path, content).catch((error: unknown) => {
      this.#saved = ''
      this.#log('warn', 'container.record-save-failed', { error: reasonOf(error) })
    })
  }
}

/**
 * Returns a value that changes when the machine reboots or Docker restarts. Docker creates its
 * socket at startup, unless systemd holds the socket. It also recreates its default network, unless
 * containers have survived the restart.
 *
 * The request uses a new connection, because Docker stops accepting connections before it stops
 * its containers. Throws `unavailable` in that case.
 */
export async function identifyEngineRun(socketPath: string, signal: AbortSignal): Promise<string> {
  const client = new DockerClient(socketPath)
  try {
    const bridge = await client
      .call({ method: 'GET', path: '/networks/bridge' }, signal)
      .catch((error: unknown) => {
        if (!hasCode(error, 'not-found')) throw error
      })
    const socket = await statIfAny(socketPath)
    return [bootId(), socket?.ino, socket?.mtimeMs, text(record(bridge)['Id'])].join(' ')
  } finally {
    await client.close()
  }
}
