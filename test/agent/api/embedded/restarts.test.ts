// Tests the restart policies of standalone containers with a manual clock.

import t from 'tap'
import { ContainerRestarts } from '../../../../agent/api/embedded/restarts.ts'

type Options = ConstructorParameters<typeof ContainerRestarts>[0]
type Listener = (event: { type: string; container: object }) => void

interface Fixture {
  readonly restarts: ContainerRestarts
  readonly started: string[]
  /** The delays of all timers that were set. `fire` runs the last timer. */
  readonly delays: number[]
  readonly fire: () => Promise<void>
  /** Makes the container exit after it has run for `ranMs`. */
  readonly end: (exitCode: number, ranMs?: number) => void
}

function fixture(policy: object, isWanted = true): Fixture {
  const started: string[] = []
  const delays: number[] = []
  let state: object = { status: 'ended', exitCode: 0, startedAtMs: 1, endedAtMs: 2 }
  let wanted = isWanted
  let due: () => void = () => undefined
  let listener: Listener = () => undefined
  const container = (): object => ({ config: { id: 'c1' }, state })
  const containers = {
    list: () => [],
    find: container,
    requestOf: () => ({ HostConfig: { RestartPolicy: policy } }),
    isWanted: () => wanted,
    setWanted: async (_: string, value: boolean) => {
      wanted = value
    },
    listen: (given: Listener) => {
      listener = given
      return () => undefined
    },
    start: async (id: string) => {
      started.push(id)
    },
  }
  const clock = {
    after: (ms: number, callback: () => void) => {
      delays.push(ms)
      due = callback
      return () => {
        due = () => undefined
      }
    },
  }
  const restarts = new ContainerRestarts({
    runtime: { containers },
    clock,
    log: () => undefined,
  } as unknown as Options)
  restarts.start()
  return {
    restarts,
    started,
    delays,
    fire: async () => {
      due()
      await new Promise((resolve) => setImmediate(resolve))
    },
    end: (exitCode, ranMs = 1) => {
      state = { status: 'ended', exitCode, startedAtMs: 1, endedAtMs: 1 + ranMs }
      listener({ type: 'ended', container: container() })
    },
  }
}

t.test('a container that keeps exiting quickly is restarted with increasing delays', async (t) => {
  const { restarts, started, delays, fire, end } = fixture({ Name: 'always' })
  for (let count = 0; count < 3; count++) {
    end(0)
    t.ok(restarts.isWaiting('c1'))
    await fire()
  }
  t.same(delays, [100, 200, 400])
  t.equal(started.length, 3)
  t.equal(restarts.countOf('c1'), 3)
  end(0, 10_000)
  t.equal(delays.at(-1), 100, 'the delay is reset after a long run')
})

t.test('on-failure stops restarting after a success or after the maximum count', async (t) => {
  const success = fixture({ Name: 'on-failure' })
  success.end(0)
  t.same(success.delays, [])
  const failure = fixture({ Name: 'on-failure', MaximumRetryCount: 1 })
  failure.end(1)
  await failure.fire()
  failure.end(1)
  t.equal(failure.started.length, 1)
})

t.test('a container that the user has stopped is not restarted', async (t) => {
  const { restarts, started, fire, end } = fixture({ Name: 'always' })
  end(0)
  await restarts.want('c1', false)
  await fire()
  end(0)
  t.notOk(restarts.isWaiting('c1'))
  t.same(started, [])
})
