// Plants control characters in the free text of a cluster's objects, and runs every command that
// lists or inspects something against the real API.

import t from 'tap'
import { styled, writersOf } from '../../../../agent/cli/output/terminal-text.ts'
import { localCommands } from '../../../../agent/local/local-commands.ts'
import { present } from '../../../../core/base/assert.ts'
import { allCommands } from '../../../../scripts/build/man-pages.ts'
import { type Json, learnLevel, startCluster } from '../../api/api.ts'
import { run } from '../support/memory-io.ts'

const marker = 'M\x1b]0;X\x07\r\x7f\x9b\u202e\nROW\tCELL'
const forged = /[^\P{Cc}\n\t]|\p{Bidi_Control}|^ROW|ROW(\t| {2})/mu

t.test(
  'a string keeps only line feeds and tabs, and an inserted string not even those',
  async (t) => {
    const all = Array.from({ length: 0xd800 }, (_, code) => String.fromCharCode(code)).join('')
    const controls = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu
    const sent: unknown[] = []
    const { write, writeVerbatim } = writersOf((data) => void sent.push(data))
    write(`${all}🐝`)
    write(styled`\x1b[1m${[all, styled`\t${7}`]}\n`)
    writeVerbatim(all)
    t.ok(sent[0] === `${all.replace(controls, (each) => (/[\n\t]/.test(each) ? each : ' '))}🐝`)
    t.ok(sent[1] === `\x1b[1m${all.replace(controls, ' ')}\t7\n`)
    t.ok(sent[2] === all)
  },
)

const api = await startCluster()
t.teardown(api.close)
const nodeId = await learnLevel(api, 4)
const agent = (...words: readonly string[]) =>
  run(['-H', `unix://${api.socket}`, ...words], {}, localCommands)

async function post(path: string, body: unknown): Promise<Json> {
  const answer = await api.ask('POST', path, body)
  if (answer.status >= 300) throw new Error(`${path}: ${answer.body}`)
  return JSON.parse(answer.body || '{}')
}

const pairs = { [marker]: marker, own: marker }
const Labels = { ...pairs, 'com.docker.stack.namespace': 'app' }
const Spec = {
  Name: 'app_web',
  Labels: { ...Labels, 'skep.host': 'web.lan:80', 'com.docker.stack.image': marker },
  TaskTemplate: {
    ContainerSpec: {
      Image: 'web:1',
      Labels: { ...Labels, 'skep.backup.keep': marker },
      Command: [marker],
      Args: [marker],
      Env: [`${marker}=${marker}`],
      Dir: marker,
      User: marker,
      Hostname: marker,
      Groups: [marker],
      Sysctls: pairs,
      Healthcheck: { Test: ['CMD', marker] },
      Mounts: [{ Type: 'volume', Source: marker, Target: `/${marker}`, VolumeOptions: { Labels } }],
    },
    LogDriver: { Name: 'json-file', Options: pairs },
    Placement: { Preferences: [{ Spread: { SpreadDescriptor: marker } }] },
  },
}

t.before(async () => {
  const node = present(api.backend.stale().view.get('node', nodeId)?.description, 'the node')
  const description = { ...node, hostname: marker }
  await api.backend.submit({ type: 'node.describe', id: nodeId, address: '127.0.0.1', description })
  const { Version, Spec: nodeSpec } = await api.json('GET', `/nodes/${nodeId}`)
  await post(`/nodes/${nodeId}/update?version=${Version.Index}`, { ...nodeSpec, Labels })
  const file = { Name: 'app_web', Labels: { ...Labels, 'skep.version-of': marker } }
  const Data = Buffer.from(marker.replace(/[\n\t]/g, '')).toString('base64')
  await post('/secrets/create', { ...file, Data })
  const { ID } = await post('/configs/create', { ...file, Data })
  for (const value of ['first', marker]) {
    await post('/skep/stacks/app/deploy', {
      Services: [{ Spec: { ...Spec, Labels: { ...Spec.Labels, [marker]: value } } }],
      Networks: [{ Name: 'app_web', Driver: 'overlay', Labels }],
      Files: value === marker ? [{ ...file, ID, Kind: 'config' }] : [],
      Machine: marker,
      Directory: marker,
      Warnings: [marker],
    })
  }
})

t.test('no listing prints a control character, a forged row or a forged column', async (t) => {
  const names: Json = { node: nodeId, stack: 'app', host: 'web.lan' }
  const reached = new Set<string>()
  for (const { path, command } of await allCommands()) {
    if (!/^(List|Show|Display(?! and rotate))/.test(command.short)) continue
    const words = path.split(' ').slice(1)
    const flags = ['pretty', 'no-trunc', 'no-stream']
      .filter((name) => command.flags.some((flag) => flag.name === name))
      .map((name) => `--${name}`)
    if (command.name === 'inspect' && !flags.includes('--pretty')) continue
    const name = names[words[0] ?? ''] ?? 'app_web'
    for (const args of [[], [name], ['--quiet'], ['--quiet', name]]) {
      const { out, err } = await agent(...words, ...flags, ...args)
      t.notMatch(out + err, forged, path)
      if (out.includes('ROW CELL')) reached.add(words.join(' '))
    }
  }
  const inspections = ['service', 'node', 'secret', 'config'].map((kind) => `${kind} inspect`)
  for (const name of [...inspections, 'node ls', 'service ps', 'stack history', 'status'])
    t.ok(reached.has(name), `${name} shows the marker`)
})

t.test('plans, warnings, events, completions and custom tables are filtered too', async (t) => {
  for (const words of [
    ['stack', 'rollback', '--dry-run', 'app', '1'],
    ['service', 'update', '-d', '--label-add', 'own=other', 'app_web'],
    ['service', 'scale', '-d', 'app_web=1'],
    ['events', '--since', '1', '--until', String(Date.now() / 1000)],
    ['__complete', '--', '-H', `unix://${api.socket}`, 'node', 'inspect', ''],
    ['network', 'ls', '--format', 'table {{.Labels}}\t{{.ID}}'],
  ]) {
    const { out, err } = await agent(...words)
    t.match(out + err, 'ROW CELL', words[0])
    t.notMatch(out + err, forged, words[0])
  }
})

t.test('JSON and templates keep every character', async (t) => {
  const out = async (...words: readonly string[]) => (await agent('config', ...words)).out
  t.equal(JSON.parse(await out('inspect', 'app_web'))[0].Spec.Labels.own, marker)
  t.match(JSON.parse(await out('ls', '--format', 'json')).Labels, marker)
  t.equal(await out('inspect', '-f', '{{.Spec.Labels.own}}', 'app_web'), `${marker}\n`)
  t.match(await out('ls', '--format', '{{.Labels}}'), marker)
  t.match(await out('ls', '--format', 'table \x1b[1m{{.Name}}'), '\x1b[1mapp_web')
})

t.test('a log keeps every character, but its prefix does not', async (t) => {
  const bytes = Buffer.from('\x1b[31m\r\x9b\n')
  const { id: taskId } = present(api.backend.stale().view.all('task')[0], 'a task')
  const time = '2026-01-01T00:00:00.000000000Z'
  api.backend.written.push({ taskId, nodeId, stream: 'stdout', time, data: bytes })
  for (const line of ['service logs app_web', 'service logs --raw app_web', 'stack logs app']) {
    const { out } = await agent(...line.split(' '))
    t.match(out, String(bytes), line)
    t.notMatch(out.replace(String(bytes), ''), forged, line)
  }
})

t.test("the warnings and errors that Docker's CLI prints are filtered by the API", async (t) => {
  const { Version } = await api.json('GET', '/services/app_web')
  const { Warnings } = await post(`/services/app_web/update?version=${Version.Index}`, Spec)
  t.match(Warnings.join(), 'ROW CELL')
  t.notMatch(Warnings.join(), forged)
  const plan = await post('/skep/stacks/app/plan', { Services: [{ Spec }] })
  const { message } = await api.json('GET', `/services/${encodeURIComponent(marker)}`)
  for (const text of [plan.Warnings.join(), message]) t.match(text, /M \]0;X {5}\sROW/)
})
