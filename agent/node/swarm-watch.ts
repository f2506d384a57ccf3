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
  readonly submit: (command: Command) => Promise<unknown>
  readonly log: Log
}

/** This pause adds to the downtime of a migration. */
const lookMs = 500
/** The pause while Docker is absent or cannot answer for the Swarm. */
const retryMs = 3_000

export class SwarmWatch {
  readonly #options: SwarmWatchOptions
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
      await client.close()
    }
  }

  async #look(client: DockerClient): Promise<void> {
    const { held, submit, log, signal } = this.#options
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
    for (const { id, spec, swarmHold } of removed) {
      if (swarmHold?.services.some((each) => active.some(({ ServiceID }) => ServiceID === each.id)))
        continue
      await submit({ type: 'service.release', id })
      log('info', 'service.released', { service: spec.name })
    }
  }
}
