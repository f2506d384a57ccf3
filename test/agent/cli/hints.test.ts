// Tests the hints for common mistakes, and the names and hints that the CLI adds to the API's errors.

import t, { type Test } from 'tap'
import { formatViaProxy } from '../../../agent/base/error-texts.ts'
import { composeHints } from '../../../agent/cli/compose-hints.ts'
import { descriptions } from '../../../agent/cli/descriptions.ts'
import { mistakes } from '../../../agent/cli/unknown-command.ts'
import { localCommands } from '../../../agent/local/local-commands.ts'
import { allCommands } from '../../../scripts/build/man-pages.ts'
import { startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

const [node, network, service, task, unknown] = [...'abcde'].map((letter) => letter.repeat(25))
const prefix = 'Error response from daemon: '

/** Runs a command against a daemon that rejects every change with the given message. */
async function failing(t: Test, line: string, message: string) {
  const reject = () => ({ status: 503, body: { message } })
  const server = await startApiServer({
    'POST /': reject,
    'DELETE /': reject,
    [`GET /nodes/${unknown}`]: () => ({ status: 404 }),
    'GET /nodes/': () => ({ body: { ID: node, Description: { Hostname: 'n3' } } }),
    'GET /networks/': () => ({ body: { Name: 'front' } }),
    'GET /services/shop_web': () => ({
      body: { Spec: { Labels: { 'com.docker.stack.namespace': 'shop' } } },
    }),
    'GET /services/': () => ({ body: { Spec: { Name: 'web' } } }),
    'GET /tasks/': () => ({ body: { ServiceID: service, Slot: 2 } }),
  })
  t.teardown(server.close)
  const { exitCode, err } = await run(['-H', server.host, ...line.split(' ')])
  t.equal(exitCode, 1, line)
  return err
}

t.test('each mistaken command gets its hint and exits with 1', async (t) => {
  for (const [commands, hint] of mistakes) {
    for (const line of commands) {
      const { exitCode, err } = await run([...line.split(' '), '-d', 'x'], {}, localCommands)
      t.ok(err.startsWith(`agent: unknown command: agent ${line}\n\n${hint}\n\n`), line)
      t.equal(exitCode, 1)
    }
  }
})

t.test('hints and help paragraphs recommend only commands and flags that exist', async (t) => {
  const all = await allCommands()
  const texts = [
    ...mistakes.map(([, hint]) => hint),
    ...composeHints.map(([, , hint]) => hint),
    ...Object.values(descriptions),
  ]
  for (const [, line = ''] of texts.join('\n').matchAll(/"(agent [^"]+)"/g)) {
    const group = /^(.*) --help$/.exec(line)?.[1]
    if (all.some(({ path }) => path.startsWith(`${group} `))) continue
    const found = all.find(({ path }) => `${line} `.startsWith(`${path} `))
    const known = found?.command.flags.map(({ name }) => `--${name}`)
    const flags = line.split(' ').filter((word) => word.startsWith('--'))
    t.ok(known !== undefined && flags.every((flag) => known.includes(flag)), line)
  }
})

t.test('each flag of Compose that a command lacks gets its hint', async (t) => {
  for (const [commands, flags, hint] of composeHints) {
    for (const line of commands.flatMap((command) =>
      flags.split(' ').map((flag) => `${command} ${flag} 5`),
    )) {
      const { exitCode, err } = await run(line.split(' '))
      // The -f of some commands is their own --filter, for which "5" is invalid too.
      t.strictSame([exitCode, err.split('\n\n')[1]], [125, hint], line)
    }
  }
})

t.test('an invalid availability gets a suggestion', async (t) => {
  for (const [value, hint] of [
    ['drained', 'Did you mean "--availability drain"?'],
    ['paused', 'Did you mean "--availability pause"?'],
    ['activate', 'Did you mean "--availability active"?'],
    ['off', 'Use --availability active, pause or drain.'],
  ]) {
    const message = `invalid Availability: "${value}"`
    const err = await failing(t, `node update --availability ${value} n3`, message)
    t.equal(err, `${prefix}${message}\n${hint}\n`)
    t.match(await failing(t, `swarm init --availability ${value}`, ''), `supported\n${hint}\n`)
  }
})

t.test('a join that times out mentions the firewall and the port', async (t) => {
  const join = (message: string) => failing(t, 'swarm join --token T 192.0.2.1', message)
  t.match(await join('no answer from 192.0.2.1:4000 within 4.5 s'), /firewall blocks TCP port 4000/)
  t.match(await join('join: not connected within 20 s'), /firewall blocks TCP port 2377/)
  t.notMatch(await join('A valid join token is necessary to join this swarm'), 'firewall')
})

t.test('leave on a manager recommends agent recover', async (t) => {
  const message =
    'The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message.'
  for (const line of ['leave', 'swarm leave']) {
    const err = await failing(t, line, message)
    t.match(err, /is to run "agent recover" on a remaining manager\..*\n.*"agent node demote NODE"/)
    t.notMatch(err, 'force-new-cluster')
  }
})

t.test('errors identify nodes, networks, services and tasks by name', async (t) => {
  const inUse = `network ${network} is in use by`
  for (const [line = '', message = '', want] of [
    [
      'node rm n3',
      `node ${node} is not down and can't be removed`,
      `node n3 is not down and can't be removed\nRun "agent node exec n3 agent leave" and wait until the node is down, or add --force to remove it now.\n`,
    ],
    [
      'node rm n3',
      `node ${node} is a cluster manager`,
      'node n3 is a cluster manager\nRun "agent node demote n3" first.\n',
    ],
    [
      'node demote n3',
      'this would result in a loss of quorum',
      'this would result in a loss of quorum\nToo few of the other managers can vote. First demote those that are unreachable or still being promoted, which "agent status" names.\n',
    ],
    [
      'node demote n3',
      'attempting to demote the last manager',
      'attempting to demote the last manager\nFirst promote another node that all nodes can reach, with "agent node promote NODE".\n',
    ],
    [
      'network rm front',
      `${inUse} service ${service}`,
      'network front is in use by service web\nRemove the service first, or run "agent service update --network-rm front web".\nexit status 1\n',
    ],
    [
      'network rm front',
      `${inUse} task ${task}`,
      'network front is in use by task web.2\nexit status 1\n',
    ],
    [
      'network rm front',
      `${inUse} container 1f of node ${node}`,
      'network front is in use by container 1f of node n3\nexit status 1\n',
    ],
    [
      'network rm front',
      `${inUse} service shop_web`,
      'network front is in use by service shop_web\nRemove the service first, or remove the network in the Compose file of shop_web and run "agent stack deploy".\nexit status 1\n',
    ],
    ['recover', `the managers have a leader (${node})`, 'the managers have a leader (n3)\n'],
    ['node rm x', `node ${unknown} not found`, `node ${unknown} not found\n`],
  ]) {
    t.equal(await failing(t, line, message), `${prefix}${want}`)
  }
})

t.test('a rollback without a previous spec names the service and explains why', async (t) => {
  for (const line of ['service rollback web', 'service update --rollback web']) {
    t.equal(
      await failing(t, line, `service ${service} does not have a previous spec`),
      `${prefix}service web does not have a previous spec\nThere is nothing to roll back to: either web has never been updated, or its last update was already rolled back automatically, which discards the failed version. Run "agent service inspect --pretty web" to see the current version.\n`,
    )
  }
})

t.test("the hints for domains, rollbacks and alerts begin with a stack's way", async (t) => {
  for (const line of ['domain', 'host add']) {
    const { out, err } = await run(line.split(' '))
    t.match(out + err, /"labels"[^"]+"agent\sstack\sdeploy"/, line)
  }
  t.match((await run(['host', '--help'])).out, /labels: .*\n +agent stack deploy\n/)
  t.match((await run(['rollback'])).err, /\n\n[^"]+"agent stack rollback"/)
  t.match((await run(['alert'])).err, 'agent secret create --label skep.alert=')
})

t.test('ps on a worker suggests container ls', async (t) => {
  const Swarm = { LocalNodeState: 'active', RemoteManagers: [{ Addr: '10.0.0.1:2377' }] }
  const server = await startApiServer({
    'GET /info': () => ({ body: { Swarm } }),
    'GET /': () => ({ status: 503, body: { message: 'This node is not a swarm manager.' } }),
  })
  t.teardown(server.close)
  t.match((await run(['-H', server.host, 'ps'])).err, /"agent container ls"/)
  t.notMatch((await run(['-H', server.host, 'node', 'ls'])).err, /container ls/)
})

t.test('a timeout of a proxy is not blamed on the cluster port', async (t) => {
  const message = `cannot connect to https://a${formatViaProxy({ host: 'p:3128' })}: timed out`
  const err = await failing(t, 'swarm join --token T a', message)
  t.match(err, /Check the value of --proxy/)
  t.notMatch(err, /firewall/)
})

t.test('a refused reconnection names both ways to re-admit the node', async (t) => {
  const Results = [{ Address: 'a:1', Result: 'refused' }]
  const server = await startApiServer({ 'POST /skep/reconnect': () => ({ body: { Results } }) })
  t.teardown(server.close)
  const { err } = await run(['-H', server.host, 'reconnect', 'a'], {}, localCommands)
  t.match(err, /"agent node readmit".*"agent join --readmit"/)
})
