// Measures how fast the API creates objects and returns lists. Each object is on disk before the
// response is sent. The objects are services without replicas, so that containers do not affect the
// result.

import { type Contender, pageImage, withContenders } from './support/contenders.ts'
import { LeanClient } from './support/lean-client.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { specOf } from './support/swarm-client.ts'

const listPaths = ['/services', '/tasks', '/nodes'] as const
type ListPath = (typeof listPaths)[number]

type Speeds = Readonly<Record<ListPath | 'alone' | 'together', number>>

const spanMs = 4_000
const rounds = 3
const listed = 1_000
const lists = 50
const clientsTogether = 32

let made = 0

/** Returns the creates per second for this many clients, each of which waits for its response. */
async function createFor(contender: Contender, clients: number): Promise<number> {
  const connections = Array.from({ length: clients }, () => new LeanClient(contender.socket))
  const started = performance.now()
  const isOver = (): boolean => performance.now() - started > spanMs
  let created = 0
  const create = async (connection: LeanClient): Promise<void> => {
    while (!isOver()) {
      const plan = { name: `none-${++made}`, image: pageImage, replicas: 0 }
      await connection.post('/services/create', JSON.stringify(specOf(plan)))
      created += 1
    }
  }
  await Promise.all(connections.map(create))
  const perSecond = (1000 * created) / (performance.now() - started)
  for (const connection of connections) connection.close()
  return perSecond
}

/**
 * Returns the median time of each list request with `listed` services, each with a task that cannot
 * be scheduled.
 */
async function timeLists({ client }: Contender): Promise<Readonly<Record<ListPath, number>>> {
  for (let each = 0; each < listed; each++) {
    const constraints = ['node.labels.none==here']
    await client.createService({ name: `l-${each}`, image: pageImage, replicas: 1, constraints })
  }
  const time = async (path: ListPath): Promise<number> => {
    const times: number[] = []
    for (let each = 0; each < lists; each++) {
      const started = performance.now()
      await client.json('GET', path)
      times.push(performance.now() - started)
    }
    return median(times)
  }
  const times = {
    '/services': await time('/services'),
    '/tasks': await time('/tasks'),
    '/nodes': await time('/nodes'),
  }
  for (let each = 0; each < listed; each++) await client.removeService(`l-${each}`)
  return times
}

await withContenders(async ({ ours, swarm }) => {
  const pair = [ours, swarm] as const
  const speeds = new Map<string, Speeds>()
  for (const contender of pair) {
    const listTimes = await timeLists(contender)
    const [alone, together]: [number[], number[]] = [[], []]
    for (let round = 0; round < rounds; round++) {
      alone.push(await createFor(contender, 1))
      together.push(await createFor(contender, clientsTogether))
    }
    speeds.set(contender.name, {
      alone: median(alone),
      together: median(together),
      ...listTimes,
    })
  }
  const [mine, theirs] = [speeds.get('ours'), speeds.get('swarm')]
  if (mine === undefined || theirs === undefined)
    throw new Error('one of the two measurements is missing')
  const measurement = (
    what: string,
    key: keyof Speeds,
    rest: Pick<Measurement, 'unit' | 'budget'>,
  ): Measurement => ({
    what,
    value: mine[key],
    beside: { name: 'swarm', value: theirs[key] },
    ...rest,
  })
  printMeasurements('API of one manager', [
    measurement('creates, 1 client', 'alone', { unit: '/s', budget: { of: 'value', min: 600 } }),
    measurement(`creates, ${clientsTogether} clients`, 'together', {
      unit: '/s',
      budget: { of: 'value', min: 5_000 },
    }),
    ...listPaths.map((path) =>
      measurement(`GET ${path}, ${listed} services`, path, {
        unit: 'ms',
        budget: { of: 'ratio', max: 1 },
      }),
    ),
  ])
})
