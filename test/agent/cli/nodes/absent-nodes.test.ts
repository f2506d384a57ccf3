// Commands that concern all nodes finish with the present ones, and count the others in one line.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const TLSInfo = { TrustRoot: 'PEM' }
const absent = Array.from({ length: 40 }, (_, at) => `box${at + 10}`)
const nodes = [
  { ID: 'm1', Status: { State: 'ready' }, Description: { TLSInfo } },
  ...absent.map((ID) => ({ ID, Status: { State: 'down' } })),
]
const Spec = {
  Name: 'shop_web',
  Labels: { 'com.docker.stack.namespace': 'shop' },
  Mode: { Global: {} },
  TaskTemplate: { ContainerSpec: { Image: 'web' } },
}
const tasks = absent.map((ID) => ({
  ID,
  NodeID: ID,
  ServiceID: 'web',
  Status: { State: 'orphaned' },
}))
const names = 'box10, box11, box12 and 37 others'
const unstopped = `Containers of stack shop may keep running until these nodes reconnect: ${names}.`

for (const [command, warning] of [
  ['swarm ca --rotate', '40 nodes are down and will follow when they return.'],
  ['stack stop shop', unstopped],
  ['stack rm --detach=false shop', unstopped],
  ['volume ls', `Volumes on ${names} could not be checked: the nodes are not available`],
]) {
  t.test(`"${command}" finishes with one warning`, async (t) => {
    const server = await startApiServer({
      'GET /swarm': () => ({ body: { Version: { Index: 1 }, Spec: {}, TLSInfo } }),
      'GET /nodes': () => ({ body: nodes }),
      'GET /tasks': () => ({ body: tasks }),
      'GET /services/web': () => ({ body: { ID: 'web', Spec } }),
      'GET /services': () => ({ body: [{ ID: 'web', Spec }] }),
      'GET /skep/volumes': () => ({
        body: {
          Volumes: [],
          Missed: absent.map((Hostname) => ({ Hostname, Reason: `${Hostname} is down` })),
        },
      }),
      'GET /': () => ({ body: [] }),
      'POST /': () => ({ body: {} }),
      'DELETE /': () => ({ status: 204 }),
    })
    t.teardown(server.close)
    t.has(await run(['-H', server.host, ...command.split(' ')]), {
      exitCode: 0,
      err: `WARNING: ${warning}\n`,
    })
  })
}

t.test('an error keeps an ID that is part of a name, or whose host name is shared', async (t) => {
  const [lone, twin] = ['a', 'b'].map((letter) => letter.repeat(25))
  const node = (ID: string, Hostname: string) => () => ({ body: { ID, Description: { Hostname } } })
  const fail = (message: string) => () => ({ status: 400, body: { message } })
  const server = await startApiServer({
    'POST /skep/nodes/old/replacement': fail(`${lone} and ${twin} lack data.${lone}`),
    [`GET /nodes/${lone}`]: node(lone, 'shop7'),
    'GET /nodes/shop7': node(lone, 'shop7'),
    [`GET /nodes/${twin}`]: node(twin, 'box'),
    'GET /nodes/box': fail('node box is ambiguous (2 matches found)'),
  })
  t.teardown(server.close)
  const { err } = await run(['-H', server.host, 'node', 'replace', 'old', 'new'])
  t.match(err, `shop7 and ${twin} lack data.${lone}`)
})
