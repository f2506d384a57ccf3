// Starts the imported services when Docker Swarm has removed their predecessors and stopped their
// tasks (core/object/swarm-hold.ts). Every manager tries, because only a manager of the Swarm can answer.

import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { list, record, text } from '../../core/base/loose-json.ts'
import type { Command } from '../../core/command/command.ts'
import type { Service } from '../../core/object/service.ts'
import { endedStates } from '../../core/object/task.ts'
import type { FeatureScope } from '../base/feature.ts'
import { DockerClient } from '../containers/docker/docker-client.ts'

export interface SwarmWatchOptions extends FeatureScope {
  readonly dockerSocket: string
  /** Returns the services that have a hold. */
  readonly held: () => readonly Service[]
  /** Reports whether the service should let others start first. */
  readonly isEarly: (service: Service) => boolean
  readonly submit: (command: Command) => Promise<unknown>
  readonly log: Log
}

/** This pause adds to the downtime of a migration. */
const lookMs = 500
/** The pause while Docker is absent or cannot answer for the Swarm. */
const retryMs = 3_000
/** The longest wait for other services, which may never start. */
const earlyMsMax = 120_000

export class SwarmWatch {
  readonly #options: SwarmWatchOptions
  /** The time at which Swarm was first seen without the tasks of a service. */
  readonly #freeSinceMs = new Map<string, number>()
  #isRunning = false

  constructor(options: SwarmWatchOptions) {
    this.#options = options
  }

  async wake(): Promise<void> {
    if (this.#isRunning) return
    const { dockerSocket, held, clock, signal } = this.#options
    const client = new DockerClient(dockerSocket)
    this.#isRunning = true
    try {
      while (held().length > 0) {
        const waitMs = await this.#look(client).then(
          () => lookMs,
          (error: unknown) => {
            if (error instanceof CodedError) return retryMs
            throw error
          },
        )
        await clock.sleep(waitMs, signal)
      }
    } finally {
      this.#isRunning = false
      this.#freeSinceMs.clear()
      await client.close()
    }
  }

  async #look(client: DockerClient): Promise<void> {
    const { held, isEarly, submit, log, clock, signal } = this.#options
    const get = (path: string): Promise<unknown> => client.call({ method: 'GET', path }, signal)
    const before = held()
    const swarmId = text(record(await get('/swarm'))['ID'])
    const present = list(await get('/services')).map(record)
    const removed = before.filter(
      ({ swarmHold }) =>
        swarmHold?.swarmId === swarmId &&
        !swarmHold.services.some(({ name, id }) =>
          present.some(({ ID, Spec }) => ID === id || record(Spec)['Name'] === name),
        ),
    )
    if (removed.length === 0) return
    const active = list(await get('/tasks'))
      .map(record)
      .filter(({ Status }) => !endedStates.has(text(record(Status)['State'])))
    for (const service of removed) {
      const { id, spec, swarmHold } = service
      if (swarmHold?.services.some((each) => active.some(({ ServiceID }) => ServiceID === each.id)))
        continue
      const sinceMs = this.#freeSinceMs.get(id) ?? clock.steadyMs()
      this.#freeSinceMs.set(id, sinceMs)
      if (isEarly(service) && clock.steadyMs() - sinceMs < earlyMsMax) continue
      await submit({ type: 'service.release', id })
      log('info', 'service.released', { service: spec.name })
    }
  }
}
