// Gives colliding names to every command whose usage has a service, a task or a container. The commands
// run against the real API, so a command that resolves names in its own way fails here.

import t from 'tap'
import { ApiClient } from '../../../../agent/cli/api.ts'
import { runCliAt } from '../../../../agent/cli/cli.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { allCommands } from '../../../../scripts/build/man-pages.ts'
import { idsOf, openNamedCluster } from '../../api/named-cluster.ts'
import { memoryIo } from '../support/memory-io.ts'

const { api, create, standalone, taskOf } = await openNamedCluster(t)
const files = {
  'compose.yaml': 'name: blog\nservices: {db: {}, idle: {}, absent: {}, tool_db: {}}',
}

/** The commands of `agent stack` take only the services of one stack. */
const commands = (await allCommands()).filter(
  ({ path, command }) =>
    /SERVICE|TASK|CONTAINER|NAME\|ID/.test(command.usage) && !path.startsWith('agent stack '),
)
const all = commands.map(({ path }) => path.slice('agent '.length))
const forContainers = all.filter((path) => /^(container (?!cp)|network )/.test(path))
const forServices = all.filter((path) => /^(service (?!logs)|top)/.test(path))
const forAny = all.filter((path) => ![...forContainers, ...forServices].includes(path))
const forTasks = [...forAny, ...forContainers]

/** The arguments of the commands that need more than the name, which replaces "%". */
const forms: Readonly<Record<string, string>> = {
  connect: 'net %',
  cp: '%:/file -',
  disconnect: 'net %',
  exec: '% true',
  'port-forward': '% 0:80',
  rename: '% other',
  scale: '%=1',
}

/** Performs lookups, but only records a request that would use or change its object. */
class RecordingClient extends ApiClient {
  readonly uses: string[] = []

  override async stream(
    ...[method, path, request]: Parameters<ApiClient['stream']>
  ): ReturnType<ApiClient['stream']> {
    const isUse = method !== 'GET' || /\/(logs|archive|stats|figures)\b/.test(path)
    return isUse ? this.upgrade(path, request?.body) : super.stream(method, path, request)
  }

  override async upgrade(path: string, body?: unknown): Promise<never> {
    this.uses.push(`${path} ${JSON.stringify(body)}`)
    throw new CodedError('internal', 'recorded')
  }
}

/** Returns the services and containers that the command has used or shown, or else "ambiguous" or "". */
async function outcomeOf(path: string, name: string): Promise<string> {
  const form = forms[path.split(' ').at(-1) ?? ''] ?? '%'
  const argv = `${path} ${form.replace('%', name)}`.split(' ')
  const client = new RecordingClient(`unix://${api.socket}`)
  const written = { out: '', err: '' }
  await runCliAt(() => client, { argv, io: memoryIo(written, { files }) })
  const [use = ''] = client.uses
  const container = /(?:containers\/|"Container":")([\w.]+)/.exec(use)?.[1]
  const seen = container
    ? (await api.ask('GET', `/containers/${container}/json`)).body
    : use || written.out
  if (`${seen}${written.err}`.includes('is ambiguous')) return 'ambiguous'
  if (seen.startsWith('{"message"')) return ''
  const named = /"Name": ?"\/(\w+)/.exec(seen)?.[1]
  const { view } = api.backend.stale()
  const services = view
    .all('service')
    .filter(
      ({ id, spec }) =>
        [id, ...view.tasksOfService(id).map((task) => task.id)].some((each) =>
          seen.includes(each.slice(0, 12)),
        ) || new RegExp(`[/"]${spec.name}\\b`).test(seen),
    )
  return named ?? services.map(({ spec }) => spec.name).join()
}

/** Returns the commands with an outcome that is not allowed. */
async function deviations(
  paths: readonly string[],
  name: string,
  ...allowed: readonly string[]
): Promise<readonly string[]> {
  const found: string[] = []
  for (const path of paths) {
    const outcome = await outcomeOf(path, name)
    if (!allowed.includes(outcome)) found.push(`${path} ${name}: ${outcome}`)
  }
  return found
}

await create('blog_db')
await create('blog_idle', undefined, 0)
const db = taskOf('blog_db')
const serviceNames = ['blog_db', 'db', db.serviceId, db.serviceId.slice(0, 12)]
const taskNames = ['blog_db.1', 'db.1', ...idsOf(db)]
const idleNames = ['blog_idle', 'idle', 'blog_idle.1', 'idle.1', 'absent', 'absent.1']
for (const [at, name] of [
  ...serviceNames,
  ...taskNames,
  ...idleNames,
  db.id.slice(0, 6),
].entries()) {
  await create(`tool_${at}`, name)
}

t.test(
  'every name of a task means that task, whatever another stack calls its containers',
  async (t) => {
    for (const name of taskNames) t.strictSame(await deviations(forTasks, name, 'blog_db'), [])
  },
)

t.test('every name of a service means that service', async (t) => {
  await create(`blog_${db.serviceId.slice(0, 12)}`, undefined, 0)
  for (const name of serviceNames) {
    t.strictSame(await deviations([...forAny, ...forServices], name, 'blog_db'), [])
    t.strictSame(await deviations(forContainers, name, 'blog_db', 'ambiguous', ''), [])
  }
})

t.test('a service keeps its names while it has no task, or is not deployed', async (t) => {
  for (const name of idleNames)
    t.strictSame(await deviations(all, name, 'blog_idle', 'ambiguous', ''), [])
})

t.test('a name with two meanings is refused, unless the command asks for one kind', async (t) => {
  await create('blog_tool_db')
  await create('tool_db')
  t.strictSame(await deviations([...forAny, ...forServices], 'tool_db', 'ambiguous'), [])
  t.strictSame(await deviations(forTasks, 'tool_db.1', 'ambiguous'), [])
  t.strictSame(await deviations(forTasks, db.id.slice(0, 6), 'ambiguous'), [])
  standalone.push('db')
  t.strictSame(await deviations(forAny, 'db', 'ambiguous'), ['service logs db: blog_db'])
  t.strictSame(await deviations(forServices, 'db', 'blog_db'), [])
  t.strictSame(await deviations(forContainers, 'db', 'db'), [])
})

t.test('names with one meaning work without a leader', async (t) => {
  await create('wiki_app', 'pages')
  standalone.push('plain')
  api.backend.failure = new CodedError('no-leader', 'the cluster has no leader')
  t.strictSame(await deviations(forTasks, 'pages', 'wiki_app'), [])
  t.strictSame(await deviations(forTasks, 'db.1', 'blog_db'), [])
  t.strictSame(await deviations(forTasks, 'plain', 'plain'), ['service logs plain: '])
})
