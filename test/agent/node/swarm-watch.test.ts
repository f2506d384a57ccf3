// Runs the watch against a fake Docker whose Swarm changes after each look.

import { once } from 'node:events'
import { createServer } from 'node:http'
import { join } from 'node:path'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { SwarmWatch } from '../../../agent/node/swarm-watch.ts'
import type { Service } from '../../../core/object/service.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const task = (State: string) => ({ ServiceID: 'abc', Status: { State } })

/** Only the last of these states lets the service start. */
const states: readonly Readonly<Record<string, unknown>>[] = [
  { swarm: undefined },
  { swarm: { ID: 'another' } },
  { services: [{ ID: 'abc', Spec: { Name: 'db' } }] },
  { services: [{ ID: 'redeployed', Spec: { Name: 'db' } }] },
  { services: undefined },
  { tasks: [task('shutdown'), task('running')] },
  { tasks: undefined },
  { services: [{ ID: 'x', Spec: { Name: 'web' } }], tasks: [task('shutdown')] },
]

t.test(
  'a service starts only when its own Swarm has neither the service nor an active task',
  async (t) => {
    let at = 0
    const server = createServer(({ url = '' }, response) => {
      const usual = {
        version: { ApiVersion: '1.41' },
        swarm: { ID: 'swarm1' },
        services: [],
        tasks: [],
      }
      const body = Reflect.get({ ...usual, ...states[at] }, url.split('/').at(-1) ?? '')
      response.writeHead(body === undefined ? 503 : 200, {
        'Content-Type': 'application/json',
        'Api-Version': '1.41',
      })
      response.end(JSON.stringify(body ?? { message: 'no leader' }))
    })
    const dockerSocket = join(scratchDirectory(t), 'docker.sock')
    await once(server.listen(dockerSocket), 'listening')
    t.teardown(() => server.close())
    const swarmHold = { swarmId: 'swarm1', services: [{ name: 'db', id: 'abc' }] }
    const service = { id: 's1', spec: { name: 'db' }, swarmHold } as unknown as Service
    /** Returns the number of the look that releases the service. A look takes ten seconds. */
    const watch = async (isEarly: () => boolean): Promise<number | undefined> => {
      let release: number | undefined
      at = 0
      await new SwarmWatch({
        dockerSocket,
        held: () => (release === undefined && at < 50 ? [service] : []),
        isEarly,
        submit: async () => {
          release = at
        },
        clock: { ...systemClock, steadyMs: () => at * 10_000, sleep: async () => void at++ },
        signal: new AbortController().signal,
        fail: (error) => t.error(error),
        log: () => undefined,
      }).wake()
      return release
    }
    const last = states.length - 1
    t.equal(await watch(() => false), last)
    t.equal(await watch(() => at < last + 3), last + 3, 'an early service lets others start')
    t.equal(await watch(() => true), last + 12, 'it waits for two minutes at most')
  },
)
