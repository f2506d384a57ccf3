// Kills the leader while a real Prometheus scrapes three managers and a client watches `agent ui`.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { documentedMetrics, lintMetrics, servedMetrics } from '../../support/metrics.ts'
import { openPage, startUi } from '../../support/ui.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 180_000
const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const targets = lab.hosts.map(({ address }) => `${address}:9323`)
const agents = await Promise.all(
  lab.hosts.map((host, at) =>
    startAgent(host, { flags: ['--runtime', 'embedded', '--metrics-addr', targets[at]] }),
  ),
)
const [first, second, third] = agents
await first.mustCli('init', '--acme', 'off')
const token = await first.mustCli('token', 'manager', '-q')
for (const agent of [second, third]) await agent.mustCli('join', token)
const archive = join(lab.directory, 'shell.tar')
writeFileSync(archive, imageArchive(shellImage()))
await third.mustCli('image', 'import', archive, 'skep/shell:1')
await first.mustCli(
  ...['service', 'create', '--detach', '--name', 'web', '--constraint', 'node.hostname==n3'],
  ...['--publish', '8080:80', 'skep/shell:1', 'sh', '-c', 'echo hello; exec sleep 1000'],
)

// This is the configuration from the manual, with a shorter scrape interval.
const config = join(lab.directory, 'prometheus.yml')
const job = { job_name: 'skep', honor_labels: true, static_configs: [{ targets }] }
writeFileSync(config, JSON.stringify({ global: { scrape_interval: '2s' }, scrape_configs: [job] }))
const prometheus = lab.startOnSwitch('prometheus', [
  ...['prometheus', `--config.file=${config}`, '--web.listen-address=10.99.0.1:9090'],
  `--storage.tsdb.path=${join(lab.directory, 'tsdb')}`,
])
t.teardown(() => prometheus.kill())

async function curl(...words: readonly string[]): Promise<string> {
  return (await lab.runOnSwitch(['curl', '-fsS', '--noproxy', '*', ...words])).stdout
}

/** Waits until a query has a result, and returns the labels of each series. */
function awaitSeries(query: string): Promise<readonly Record<string, string>[]> {
  const describe = (): string => prometheus.log().slice(-2_000)
  return waitFor({ what: query, timeoutMs, everyMs: 500, describe }, async () => {
    const url = 'http://10.99.0.1:9090/api/v1/query'
    const { result } = JSON.parse(await curl('--data-urlencode', `query=${query}`, url)).data
    return result.length > 0 && result.map(({ metric }) => metric)
  })
}

t.test(
  'only the leader exports the cluster metrics, including the usage of all nodes',
  async (t) => {
    await awaitSeries(
      'sum(up) == 3 and sum(skep_node_usage_up) == 3 and sum(skep_node_figures_up) == 3',
    )
    await awaitSeries('skep_service_replicas_running{service="web"} == 1')
    t.match(await awaitSeries('skep_slot_memory_bytes > 0'), [
      { service: 'web', slot: '1', node: 'n3' },
    ])
    // A busy cluster may elect another leader, and exports no cluster metrics in between.
    const isOfLeader = (text: string): boolean => text.includes('skep_node_up')
    const { texts, at, body } = await waitFor({ what: 'a lasting leader', timeoutMs }, async () => {
      const texts = await Promise.all(targets.map((target) => curl(`http://${target}/metrics`)))
      const at = texts.findIndex(isOfLeader)
      const { body } = await agents[at].request({ path: '/skep/metrics?scope=cluster' })
      return isOfLeader(body) && { texts, at, body }
    })
    t.equal(texts.filter(isOfLeader).length, 1)
    for (const text of texts) {
      t.equal(lintMetrics(text), '')
      t.same(
        Object.keys(servedMetrics(text)).filter((name) => !(name in documentedMetrics())),
        [],
      )
    }
    t.same(servedMetrics(body), servedMetrics(texts[at]))
    t.notMatch((await agents[at].request({ path: '/skep/metrics' })).body, 'skep_node_up')
  },
)

t.test('the same series and the web UI continue after the leader fails', async (t) => {
  const ui = await startUi(second.url)
  t.teardown(() => ui.stop())
  const page = await openPage(ui.link)
  t.notMatch(ui.output(), /Warning/, 'the command prints no warning from Node')
  const look = await page.look('?logs=web&service=web')
  t.match(await look.next('log', ({ type }) => type === 'log'), {
    lines: [{ task: 'web.1', node: 'n3', text: 'hello' }],
  })
  await look.next('usage', (line) => line.type === 'usage' && line.value.Tasks.length === 1)
  t.match(JSON.parse((await page.ask({ path: '/ports?service=web' })).text), {
    Ports: [{ PublishedPort: 8080 }],
  })
  t.match(JSON.parse((await page.ask({ path: '/history?service=web' })).text), { Day: {} })
  await first.kill()
  await awaitSeries('skep_node_up{node="n1"} == 0')
  await awaitSeries('skep_condition{kind="node",subject="n1"} == 1')
  t.equal((await awaitSeries('count_over_time(skep_conditions[1h])')).length, 1)
  await look.next('word of it', (line) => JSON.stringify(line).includes('n1 is down'))
  await second.restart()
  await look.next('new overview', (line) => line.type === 'overview' && line.value.IsWhole === true)
})

t.test('a metrics address that is in use is rejected before the agent starts', async (t) => {
  const own = [
    '--state-dir',
    join(lab.directory, 'other'),
    '--socket',
    join(lab.directory, 'other.sock'),
  ]
  const words = [
    ...own,
    '--listen-addr',
    `${third.host.address}:2378`,
    '--metrics-addr',
    targets[2],
  ]
  for (const command of [['daemon'], ['init', '--no-service']]) {
    const { code, stderr } = await third.host.run(
      [...agentCommand(), ...command, ...words],
      timeoutMs,
    )
    t.equal(code, 1)
    t.match(
      stderr,
      `cannot listen on ${targets[2]}: address already in use; choose another --metrics-addr`,
    )
    t.notMatch(stderr, /started/i)
  }
})
