// Walks the command table for the rules that all commands share, and tests the forms that exist only
// to make commands alike.

import t, { type Test } from 'tap'
import type { CliCommand } from '../../../agent/cli/command.ts'
import { parseFlags } from '../../../agent/cli/flags/flags.ts'
import { localCommands } from '../../../agent/local/local-commands.ts'
import { notADuration } from '../../../core/base/time.ts'
import { allCommands } from '../../../scripts/build/man-pages.ts'
import { type Routes, startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

const all = await allCommands()

function accepts({ flags }: CliCommand, ...words: readonly string[]): boolean {
  try {
    return parseFlags(words, { flags, isInterspersed: true }).values.size === 1
  } catch {
    return false
  }
}

async function openAgent(t: Test, routes: Routes) {
  const server = await startApiServer(routes)
  t.teardown(server.close)
  const agent = (line: string) => run(['-H', server.host, ...line.split(' ')], {}, localCommands)
  return { agent, requests: server.requests }
}

t.test('every command that lists or shows something has --format', async (t) => {
  const listings = all.filter(
    ({ command: { short, flags } }) =>
      /^(List|Show|Display(?! and rotate)|Check this)/.test(short) ||
      flags.some(({ name }) => ['ls', 'list', 'show'].includes(name)),
  )
  const paths = listings.map(({ path }) => path)
  for (const name of ['doctor', 'backup', 'login', 'restore', 'stack allow', 'stack diff']) {
    t.ok(paths.includes(`agent ${name}`), name)
  }
  for (const { path, command } of listings) t.ok(accepts(command, '--format', 'json'), path)
})

t.test('every kind with ls has inspect, and "agent inspect" knows the kind', async (t) => {
  const { agent } = await openAgent(t, {})
  for (const { path } of all.filter(({ command }) => command.name === 'ls')) {
    const kind = path.split(' ')[1]
    t.ok(
      all.some((each) => each.path === `agent ${kind} inspect`),
      path,
    )
    t.notMatch((await agent(`inspect --type ${kind} x`)).err, 'not a valid value', path)
  }
})

t.test('--yes and --force are the same only where they merely skip a prompt', async (t) => {
  for (const { path, command } of all) {
    const force = command.flags.find(({ name, alias }) => name === 'force' || alias === 'force')
    const isPrompt = command.flags.some(({ help }) => /do not prompt/i.test(help))
    const isSame = force !== undefined && [force.name, force.alias].includes('yes')
    if (!isPrompt && !isSame) continue
    t.ok(isSame && /do not prompt/i.test(force.help), path)
    for (const word of ['--force', '--yes', '-y']) t.ok(accepts(command, word), `${path} ${word}`)
  }
})

t.test('every flag for a length of time takes days, and has the same error', async (t) => {
  const timed =
    /timeout|delay|^every$|expir|after$|(health|start)-(interval|period)|monitor|window|heartbeat|grace/
  for (const { path, command } of all) {
    for (const { name } of command.flags.filter((flag) => timed.test(flag.name))) {
      t.ok(accepts(command, `--${name}=1w2d`), `${path} --${name}`)
      const parse = () =>
        parseFlags([`--${name}=1x`], { flags: command.flags, isInterspersed: true })
      t.throws(parse, { message: notADuration('1x') })
    }
  }
})

t.test('Docker receives durations in units that it knows', async (t) => {
  const { agent, requests } = await openAgent(t, { POST: () => ({ body: {} }) })
  await agent('container stop -t 2m db')
  t.equal(requests.at(-1)?.query.get('t'), '120')
  await agent('container stop -t -1 db')
  t.equal(requests.at(-1)?.query.get('t'), '-1')
  await agent('container prune -y --filter until=1w')
  t.equal(requests.at(-1)?.query.get('filters'), '{"until":{"168h":true}}')
})

t.test('key create says when the key expires, apart from the key', async (t) => {
  const { agent } = await openAgent(t, { POST: () => ({ body: { Key: 'KEY', Grants: [] } }) })
  t.strictSame(await agent('key create -q --role read --expires 6m ci'), {
    exitCode: 0,
    out: 'KEY\n',
    err: 'Key ci expires in 6 minutes, at 2026-11-22 17:06 UTC.\n',
  })
})

t.test('keys have RFC 3339 times, and can be inspected', async (t) => {
  const CreatedAt = '2026-11-01T10:00:00.000Z'
  const key = { ID: 'k1', Name: 'ci', CreatedAt, ExpiresAt: '2026-12-01T10:00:00.000Z' }
  const { agent } = await openAgent(t, {
    'GET /skep/keys': () => ({ body: [key] }),
    'GET /skep/addresses': () => ({ body: [{ Address: 'fd00::5' }] }),
    'GET /skep/hosts': () => ({ status: 400 }),
    'GET /skep/tokens': () => ({ status: 403 }),
    'GET /services/': () => ({ status: 404 }),
    'GET /services': () => ({ body: [] }),
  })
  const listed = JSON.parse((await agent('key ls --format json')).out)
  t.match(listed, { ...key, Expires: '2026-12-01 10:00 UTC' })
  for (const line of ['key inspect ci', 'key inspect k1', 'inspect ci']) {
    t.strictSame(JSON.parse((await agent(line)).out), [key], line)
  }
  t.equal((await agent('inspect -f {{.Address}} FD00:0::5')).out, 'fd00::5\n')
  t.match(await agent('inspect other'), { exitCode: 1, err: 'No such object: other\n' })
})

t.test('audit selects records by time and by field', async (t) => {
  const record = (day: number, Who: string, Name: string) => ({
    Time: `2026-11-${day}T12:00:00.500Z`,
    Who,
    Name,
    From: 'n1',
    Action: 'created',
    Kind: 'service',
    What: '',
  })
  const body = [
    record(10, 'key ci', 'a'),
    record(20, 'local socket', 'b'),
    record(22, 'key ci', 'c'),
  ]
  const { agent } = await openAgent(t, { 'GET /skep/audit': () => ({ body }) })
  const cases = {
    '--since 1w': 'b c',
    '--until 2026-11-20T12:00:00Z': 'a b',
    '--filter who=ci': 'a c',
    '--filter who=ci --since 1d': 'c',
    '-f name=a -f name=b -f kind=service': 'a b',
  }
  for (const [flags, names] of Object.entries(cases)) {
    const { out, err } = await agent(`audit --format {{.Name}} ${flags}`)
    t.strictSame([out.trim().replaceAll('\n', ' '), err], [names, ''], flags)
  }
  t.match(await agent('audit -f user=ci'), { exitCode: 1, err: /use who, from, action/ })
  t.match(await agent('audit --since 6mo'), { exitCode: 1, err: notADuration('6mo') })
})

t.test('ls works for commands that list with a flag, and writes no file', async (t) => {
  const { agent, requests } = await openAgent(t, {
    'GET /skep/backup/schedule': () => ({ body: { Schedule: '@daily', Keep: '7d 6m' } }),
    'GET /skep/backup/stored': () => ({ body: {} }),
    'GET /skep/stacks': () => ({ body: { Grants: ['port:80/tcp'] } }),
    GET: () => ({ body: [] }),
  })
  const cases = {
    'backup ls': '/skep/backup/stored',
    'backup --format json list': '/skep/backup/stored',
    'backup inspect': '/skep/backup/schedule',
    'login ls --format json': '/skep/logins',
    'volume backup ls data --format json': '/skep/volumes/data/backups',
    'stack allow ls shop': '/skep/stacks/shop/grants',
  }
  for (const [line, path] of Object.entries(cases)) {
    t.equal((await agent(line)).exitCode, 0, line)
    t.match(requests.at(-1), { method: 'GET', path }, line)
  }
  t.match((await agent('backup --show')).out, '7d 6m (7 daily, 6 monthly)')
  t.equal((await agent('backup --show --format {{.Keep}}')).out, '7d 6m\n')
  t.equal((await agent('stack allow shop')).out, 'port:80/tcp\n')
  await agent('stack allow ls port:80/tcp')
  t.match(requests.at(-1), { method: 'POST', path: '/skep/stacks/ls/allow' })
})

t.test(
  'a container takes precedence over a task, and a service is never removed as one',
  async (t) => {
    const task = {
      ID: 't',
      Slot: 1,
      Status: { State: 'running', ContainerStatus: { ContainerID: 'c1' } },
    }
    const { agent, requests } = await openAgent(t, {
      'GET /containers/own.1/json': () => ({ body: { Id: 'c2' } }),
      'GET /services/web': () => ({ body: { ID: 's', Spec: { Name: 'web' } } }),
      'GET /tasks/': () => ({ status: 404 }),
      'GET /tasks': () => ({ body: [task] }),
      DELETE: () => ({ status: 204 }),
    })
    for (const [name, id] of Object.entries({ 'web.1': 'c1', 'own.1': 'own.1', web: 'web' })) {
      await agent(`container rm ${name}`)
      t.equal(requests.at(-1)?.path, `/containers/${id}`, name)
    }
  },
)
