// Tests the web UI in Chromium against three built agents, first in normal operation and then
// during failures. It covers every screen in both themes and three widths, keyboard actions,
// hostile text, seven tabs and the loss of the leader. Any console error fails the test, which
// includes violations of the Content-Security-Policy. `REWRITE=1` regenerates the screenshots in
// the manual.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { importImage, shellImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { checkLegibility, openBrowserSession } from '../support/page.ts'
import { openTab, type Screen, type Tab } from '../support/tab.ts'

const command = agentCommand()
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const desk = await openBrowserSession(command)
t.teardown(desk.close)

async function startNode(place: number, name: string): Promise<Agent> {
  const host = lab.host(place)
  await host.run(['busybox', 'hostname', name])
  const agent = await startAgent(host, { command, flags: ['--runtime', 'embedded'] })
  for (const plan of [
    webImage('2.3.1', 'shop/web'),
    webImage('2.4.0', 'shop/web'),
    shellImage('shop/tools', '0.7'),
  ]) {
    await importImage(agent, plan)
  }
  return agent
}

// The web UI connects to the second agent, because the tests kill the other two.
const [first, agent, third] = await Promise.all([
  startNode(0, 'edge-1'),
  startNode(1, 'edge-2'),
  startNode(2, 'edge-3'),
])
await first.mustCli('swarm', 'init', '--acme', 'off')
await first.mustCli('swarm', 'update', '--name', 'berlin')
const token = await first.mustCli('token', 'manager', '-q')
for (const other of [agent, third]) await other.mustCli('join', token)

function create(name: string, ...words: readonly string[]): Promise<string> {
  return agent.mustCli(
    'service',
    'create',
    '--detach',
    '--no-resolve-image',
    '--name',
    name,
    ...words,
  )
}

await create('shop_web', '--replicas', '3', '-p', '8080:8080', 'shop/web:2.3.1')
await create(
  'shop_db',
  '--mount',
  'type=volume,src=data,dst=/data',
  '--constraint',
  'node.hostname==edge-3',
  'shop/tools:0.7',
)
const { ui, link, tab } = await desk.open(agent.url)
await tab.setScreen({ width: 1280, theme: 'light' })

async function photograph(name: string, screen: Screen): Promise<void> {
  if (process.env['REWRITE'] !== '1') return
  await tab.setScreen(screen)
  writeFileSync(join(import.meta.dirname, `../../../docs/${name}.png`), await tab.screenshot())
  await tab.setScreen({ width: 1280, theme: 'light' })
}

function streamsOf({ requests }: Tab): number {
  return [...requests.values()].filter((url) => url.includes('/stream')).length
}

/**
 * True once the tests start stopping agents. From then on, a request may fail with 503 or 504,
 * which the browser logs as an error.
 */
let isNight = false

function scene(name: string, play: (t: Test) => Promise<void>): void {
  t.test(name, async (t) => {
    await play(t)
    const errors = tab.errors
      .splice(0)
      .filter((error) => !(isNight && /status of 50[34]/.test(error)))
    t.same(errors, [], 'the console is empty')
  })
}

scene('the link opens the web UI, and its secret is removed from the address bar', async (t) => {
  await tab.awaitText(/Nodes and tasks 4 running edge-1 \w+ CPU .*edge-3 \w+ CPU /)
  t.match(await tab.text('tbody tr'), /shop_web shop\/web:2\.3\.1 3\/3 \*:8080 /)
  t.equal(await tab.run(() => globalThis.location.hash), '#/')
  await tab.awaitText(/shop_db\.1 (runs|started) .*on edge-3/, '.events')
  t.notMatch(ui.log(), /warning|code cache/i, 'agent ui prints no Node warnings')
  t.same(await checkLegibility(tab, 'day'), [])
})

scene('a service can be scaled, and the change undone, with only the keyboard', async (t) => {
  const replicas = (): Promise<string> =>
    agent.mustCli('service', 'inspect', '-f', '{{.Spec.Mode.Replicated.Replicas}}', 'shop_web')
  await tab.choose('shop_web')
  await tab.awaitText(/^shop_web$/, 'h1')
  await tab.choose('Scale up')
  await tab.awaitText(
    /^agent service scale shop_web=4 Copy shop_web\.4 starts on edge-\d\. Run Cancel$/,
    '#panel',
  )
  t.equal(await replicas(), '3', 'the first click only previews the command')
  await tab.choose('Run')
  await tab.awaitText(/^Done: .*converged/, '[role=status]')
  t.equal(await replicas(), '4')
  t.equal(await tab.focused(), 'Command')
  await tab.awaitText(/4 of 4 running.*Connections by entry node.*shop_web\.4 /)
  t.same(await checkLegibility(tab, 'service'), [])
  await tab.choose('Undo')
  await tab.awaitText(/^agent service scale shop_web=3 .* Run Cancel$/, '#panel')
  await tab.choose('Run')
  await tab.awaitText(/shop_web scaled to 3/, '#panel')
  t.equal(await replicas(), '3')
  await tab.choose('Close')
  await tab.awaitText(/^$/, '#panel')
  t.equal(await tab.focused(), 'Scale up', 'the focus returns to the button that opened the panel')
  t.match(
    ui.log(),
    /web UI: agent service scale shop_web=4\n.*web UI: agent service scale shop_web=3\n/,
  )
})

scene('connections to a port are counted at the node that accepts them', async (t) => {
  await waitFor(
    { what: 'a rate of edge-3', timeoutMs: 90_000, describe: () => tab.text() },
    async () => {
      await lab.host(2).fetch(`http://${lab.host(2).address}:8080/`)
      return /^edge-1 0\/s\nedge-2 0\/s\nedge-3 (?!0\/)/.test(await tab.text('.in li'))
    },
  )
  t.match(await tab.text('.head'), /Port 8080\/tcp [\d.]+ connections\/s, none failed/)
})

scene('a rolling update shows its progress and can be rolled back', async (t) => {
  await agent.mustCli(
    'service',
    'update',
    '--detach',
    '--no-resolve-image',
    '--update-delay',
    '1h',
    '--image',
    'shop/web:2.4.0',
    'shop_web',
  )
  await tab.awaitText(/Update to shop\/web:2\.4\.0: 1 of 3 done/, '.roll')
  await tab.choose('Roll back')
  await tab.awaitText(
    /^agent service rollback shop_web Copy .* Image: "shop\/web:2\.4\.0" -> "shop\/web:2\.3\.1".* Run Cancel$/,
    '#panel',
  )
  t.same(await checkLegibility(tab, 'roll-out'), [])
  await tab.choose('Run')
  await tab.awaitText(/3 of 3 running shop\/web:2\.3\.1/, '.facts')
  await tab.awaitText(/rolled back on request/, '.outcome')
  await tab.go('#/events', /shop_web started updating from shop\/web:2\.3\.1 to shop\/web:2\.4\.0/)
  t.same(await checkLegibility(tab, 'events'), [])
})

scene(
  'there is no Run button for an action that stops the last task or strands a volume',
  async (t) => {
    await tab.go('#/service/shop_db', /1 of 1 running/)
    await tab.choose('Scale down')
    t.match(
      await tab.awaitText(/shop_db=0.* terminal/, '#panel'),
      /This stops the last task.* run the command above in a terminal\. Close$/,
    )
    await tab.choose('Scale up')
    await tab.choose('Scale up')
    await tab.awaitText(/shop_db=2 .*two writers can corrupt a database.* Close$/, '#panel')
    await tab.go('#/node/edge-3', /ready.*Volumes .*data .*End of the agent's log ./)
    await tab.choose('Drain')
    t.match(
      await tab.awaitText(/drain edge-3.* terminal/, '#panel'),
      /shop_db\.1 stops and waits for edge-3.* run the command above in a terminal\. Close$/,
    )
    t.same(await checkLegibility(tab, 'node'), [])
  },
)

scene('stacks, volumes, domains, schedules and the configuration are shown', async (t) => {
  const stack = ['--label', 'com.docker.stack.namespace=blog']
  await create(
    'blog_web',
    ...stack,
    ...['--label', 'skep.host=blog.example.com:8080'],
    ...[
      '--env',
      'PASSWORD=hunter2',
      '--limit-memory',
      '64M',
      '--constraint',
      'node.hostname==edge-2',
    ],
    ...['--update-failure-action', 'rollback', '--mount', 'type=tmpfs,dst=/cache'],
    'shop/web:2.3.1',
  )
  await create(
    'blog_backup',
    ...stack,
    '--mode',
    'replicated-job',
    '--label',
    'skep.schedule=0 3 1 1 *',
    'shop/tools:0.7',
  )
  await tab.go(
    '#/',
    /blog_backup \S+ 0 3 1 1 \*, next run [\d :-]+ idle .*Domain Service blog\.example\.com blog_web/,
  )
  t.same(await checkLegibility(tab, 'cluster-domains'), [])
  await tab.go('#/stacks', /blog Swarm blog_backup blog_web 1\/1/)
  t.same(await checkLegibility(tab, 'stacks'), [])
  await tab.go('#/volumes', /data in use, no backup edge-3 shop_db\.1 \d+ k?B .*no backup schedule/)
  t.same(await checkLegibility(tab, 'volumes'), [])
  await tab.go('#/domains', /blog\.example\.com \/ routes to blog_web .*Internal CA \d{4}-/)
  t.same(await checkLegibility(tab, 'domains'), [])
  await tab.go('#/service/blog_backup', /schedule 0 3 1 1 \* next run .*Run job .*Replicated job/)
  t.same(await checkLegibility(tab, 'job'), [])
  await tab.go('#/service/blog_web', /tmpfs at \/cache.*node\.hostname==edge-2 Limits 64 MiB/)
  await agent.mustCli('service', 'update', '--detach', '--entrypoint', '/missing', 'blog_web')
  await tab.awaitText(/failed and was rolled back automatically.*Cause: .*missing/, '.outcome')
  t.notMatch(await tab.text(), 'hunter2')
  t.same(await checkLegibility(tab, 'rolled-back'), [])
  await tab.go('#/events', /Events/)
  await agent.mustCli('service', 'rm', 'blog_web', 'blog_backup')
})

scene('a crash leads from its problem to the differences of a stack and a rollback', async (t) => {
  const file = join(agent.host.directory, 'wiki.json')
  const deploy = async (image: string, more: object): Promise<void> => {
    const web = {
      image,
      deploy: {
        labels: { 'skep.host': 'wiki.lan:8080', 'skep.host.https': 'off', 'skep.host.log': 'true' },
        restart_policy: { delay: '100ms' },
        update_config: { monitor: '1s' },
      },
      ...more,
    }
    writeFileSync(file, JSON.stringify({ version: '3.8', services: { web } }))
    const flags = ['--resolve-image', 'never', `--detach=${'command' in more}`, '-c', file]
    await agent.mustCli('stack', 'deploy', ...flags, 'wiki')
  }
  await deploy('shop/web:2.3.1', {})
  await waitFor({ what: 'a response of wiki.lan', timeoutMs: 60_000 }, async () => {
    const get = ['busybox', 'wget', '-qO-', '--header', 'Host: wiki.lan', 'http://127.0.0.1/']
    return (await first.host.run(get)).code === 0
  })
  await deploy('shop/tools:0.7', {
    environment: { PASSWORD: 'hunter2' },
    command: ['sh', '-c', 'echo "fatal: cannot open wiki.db"; exit 3', 'hunter2'],
  })
  await tab.go('#/', /fatal: cannot open wiki\.db .*Open service wiki_web/)
  t.same(await checkLegibility(tab, 'problem'), [])
  await tab.choose('Open service wiki_web')
  await tab.awaitText(/fatal: cannot .*Earlier tasks .*Access control wiki\.lan: open to everyone/)
  t.same(await checkLegibility(tab, 'crash'), [])
  await photograph('page-phone', { width: 390, height: 720, theme: 'dark' })
  await tab.choose('stack wiki')
  await tab.awaitText(/Revision 2 \(current\) .*Args: changed Image: .*2\.3\.1.* Env: PASSWORD/)
  await tab.choose('Roll back to revision 1')
  await tab.awaitText(
    /^agent stack rollback wiki 1 .*Updates service wiki_web.* Run Cancel$/,
    '#panel',
  )
  t.same(await checkLegibility(tab, 'stack'), [])
  await tab.choose('Run')
  await tab.awaitText(/^Done/, '[role=status]')
  await tab.awaitText(/wiki_web shop\/web:2\.3\.1 1\/1 .*Revision 1 \(current\)/)
  t.notMatch(await tab.text(), 'hunter2')
  await tab.go('#/domain/wiki.lan', /wiki_web [1-9]\d* \d+ \d+ .*Recent requests .*GET \/ .* 200/)
  t.same(await checkLegibility(tab, 'domain'), [])
  await tab.go('#/events', /Events/)
  await agent.mustCli('service', 'rm', 'wiki_web')
})

scene('a volume says that it has no backup, and can be backed up and verified', async (t) => {
  await tab.go('#/volume/data', /Primary .*\d+ k?B .*has no copy.*has no backup/)
  const target = join(agent.host.directory, 'target')
  const repository = join(third.host.directory, 'backups')
  mkdirSync(repository)
  writeFileSync(target, `RESTIC_REPOSITORY=${repository}\nRESTIC_PASSWORD=x\nSKEP_NODE=edge-3\n`)
  await agent.mustCli('secret', 'create', 'backup', target)
  await agent.mustCli('exec', 'shop_db', 'sh', '-c', 'echo row > /data/table')
  for (const name of ['Back up', 'Verify backup']) {
    await tab.choose(name)
    await tab.awaitText(/ data Copy .* Run Cancel$/, '#panel')
    await tab.choose('Run')
    await tab.awaitText(/^Done/, '[role=status]')
    await tab.awaitText(/Backup Time Node Size [\da-f]{8} /)
  }
  t.same(await checkLegibility(tab, 'volume'), [])
})

scene('hostile names and log lines are shown as plain text', async (t) => {
  const name = '<img src=x onerror=alert(1)>'
  const odd = await startNode(3, name)
  await odd.mustCli('join', await agent.mustCli('token', 'worker', '-q'))
  const lines = [
    '<script>alert(1)</script>',
    [31, 32, 33, 34, 35, 36, 37, 30].map((code) => `\\033[${code}mcolour`).join(' '),
    '\\033]0;title\\007 \\342\\200\\256txt.exe',
    'x'.repeat(600),
  ]
  const script = `printf '${lines.join('\\n')}\\n'; trap 'exit 0' TERM; sleep 100000 & wait`
  const service = `odd_${'w'.repeat(59)}`
  await create(service, '--constraint', 'node.role==worker', 'shop/tools:0.7', 'sh', '-c', script)
  await tab.go(`#/logs/${service}`, /x{600}/)
  const log = await tab.awaitText(/\.1 (runs|started) /, '.log')
  for (const text of [name, '<script>alert(1)</script>', '\\x1b]0;title\\x07 \\u202etxt.exe'])
    t.ok(log.includes(text), text)
  t.equal(await tab.text('.ansi-red'), 'colour')
  t.same(await checkLegibility(tab, 'hostile-logs'), [])
  await tab.go(`#/service/${service}`, /<img src=x/)
  t.same(await checkLegibility(tab, 'hostile-service'), [])
  await tab.go('#/', /<img src=x/)
  t.same(await checkLegibility(tab, 'hostile'), [])
  t.equal(
    await tab.run(() => globalThis.document.querySelectorAll('body img, body script').length),
    0,
  )
  await tab.choose(name)
  await tab.awaitText(/^<img src=x/, 'h1')
  await tab.choose('Drain')
  await tab.awaitText(/No other node can take over odd_w+, .* Close$/, '#panel')
  await agent.mustCli('service', 'scale', '--detach', `${service}=0`)
  await tab.choose('Drain')
  await tab.awaitText(/^$/, '#panel')
  await tab.choose('Drain')
  await tab.awaitText(/^agent node update --availability drain \w{12} .* Run Cancel$/, '#panel')
  await tab.choose('Run')
  await tab.awaitText(/ready drained worker/, '.facts')

  const alone = await desk.open(odd.url)
  await alone.tab.awaitText(/./, '.notice')
  t.equal(await alone.tab.text('.map .name a'), name, 'a worker shows only itself, with a notice')
  t.same([...(await checkLegibility(alone.tab, 'alone')), ...alone.tab.errors], [])
  await alone.tab.go('#/volumes', /is not an active manager.*Run agent ui on a manager/)
  await alone.tab.call('Page.close')
  await tab.call('Page.bringToFront')
  await tab.go('#/', /Recent events/)
  await agent.mustCli('service', 'rm', service)
  await odd.mustCli('swarm', 'leave')
  await agent.mustCli(
    'node',
    'rm',
    '--force',
    await agent.mustCli('node', 'ls', '-q', '-f', 'role=worker'),
  )
})

scene('the log follows new lines, and pauses when the user scrolls up', async (t) => {
  const script = `trap 'exit 0' TERM; seq 500; i=500; while sleep 0.2; do echo $((i += 1)); done`
  await create('counter', 'shop/tools:0.7', 'sh', '-c', script)
  await tab.go('#/logs/counter', / 50\d /)
  const numbers = async (of = tab): Promise<number[]> =>
    (await of.text('.log li:not(.note) > :last-child')).split('\n').map(Number)
  const awaitAbove = (last = 0): Promise<unknown> =>
    waitFor({ what: `a line after ${last}`, timeoutMs: 60_000 }, async () =>
      (await numbers()).some((each) => each > last),
    )
  t.equal((await numbers()).length, 400)
  await tab.tabTo('Log, oldest line first')
  await tab.press('Home')
  await tab.awaitText(/^Jump to latest$/, '.tools:first-of-type button')
  const held = await numbers()
  const later = (held.at(-1) ?? 0) + 10
  await waitFor(
    { what: 'more lines', timeoutMs: 60_000 },
    async () =>
      Number(await agent.mustCli('service', 'logs', '--raw', '--tail', '1', 'counter')) > later,
  )
  t.same(await numbers(), held)
  await tab.press('End')
  await tab.awaitText(/^Following$/, '.tools:first-of-type button')
  await awaitAbove(later)
  await tab.tabTo('Filter')
  await tab.call('Input.insertText', { text: `${later}` })
  await tab.awaitText(new RegExp(`^${later}$`), '.log mark')
  t.same(await numbers(), [later])
  t.same(await checkLegibility(tab, 'logs'), [])
  await tab.go('#/events', /Events/)
  await tab.go('#/logs/counter', /Older lines/)
  await awaitAbove(later)
  const [oldest = 0] = await numbers()
  await tab.choose('Older lines')
  await waitFor({ what: 'older lines', timeoutMs: 60_000 }, async () =>
    (await numbers()).some((each) => each > 0 && each < oldest),
  )
  t.ok(((await numbers()).at(-1) ?? 0) >= oldest - 1, 'no line is lost between two pages')
  t.same(await checkLegibility(tab, 'logs-range'), [])
  const enter = (selector: string, value: string): Promise<unknown> =>
    tab.run(
      (selector, value) =>
        Object.assign(document.querySelector(selector), { value }).dispatchEvent(
          new Event('change', { bubbles: true }),
        ),
      selector,
      value,
    )
  await enter('[type=datetime-local]', '2999-01-01T00:00')
  await tab.awaitText(/From is later than Until/)
  await enter('[aria-label="Time range"]', 'Last hour')
  await tab.awaitText(/agent service logs --since \S+Z counter/)
  await awaitAbove(later)
  await tab.choose('Jump to latest')
  await awaitAbove(later)
  const downloads = { behavior: 'allow', downloadPath: desk.directory }
  await desk.browser.call('Browser.setDownloadBehavior', downloads)
  await tab.choose('Download')
  const saved = join(desk.directory, 'counter.log')
  await waitFor({ what: 'the download', timeoutMs: 60_000 }, () => existsSync(saved))
  t.match(readFileSync(saved, 'utf8'), /^\S+Z counter\.1@edge-\d \| 1\n.* \| 501\n/s)
  await tab.go('#/', /Recent events/)
  await agent.mustCli('service', 'rm', 'counter')
})

scene('seven tabs all show the cluster, and only the visible tab has a stream', async (t) => {
  const tabs = [tab]
  while (tabs.length < 7) {
    const next = await openTab(desk.browser, `${new URL(link).origin}/#/services`)
    await next.awaitText(/shop_web/, 'tbody')
    tabs.push(next)
  }
  const awaitStreams = (want: string): Promise<unknown> =>
    waitFor(
      {
        what: `streams ${want}`,
        timeoutMs: 60_000,
        describe: () => tabs.map(streamsOf).join(''),
      },
      () => tabs.map(streamsOf).join('') === want,
    )
  await awaitStreams('0000001')
  await create('iot_mqtt', '--mode', 'global', 'shop/tools:0.7')
  await tab.call('Page.bringToFront')
  await awaitStreams('1000000')
  await tab.awaitText(/iot_mqtt/, 'tbody')
  t.same(
    tabs.flatMap(({ errors }) => errors),
    [],
  )
  for (const other of tabs.slice(1)) await other.call('Page.close')
})

scene('with --listen-addr a command is shown without a Run button', async (t) => {
  const { tab: phone } = await desk.open(agent.url, '--listen-addr', '127.0.0.1')
  await phone.awaitText(/shop_web/)
  await phone.go('#/service/shop_web', /Restart/)
  await phone.choose('Restart')
  t.match(
    await phone.awaitText(/--force shop_web.* rolling update/, '#panel'),
    /is read-only.* Close$/,
  )
  t.same(phone.errors, [])
  await phone.call('Page.close')
  await tab.call('Page.bringToFront')
})

scene('the web UI is grey while its agent is stopped, and recovers afterwards', async (t) => {
  isNight = true
  await agent.stop()
  await tab.awaitText(/This data is .* old/, '.is-grey .notice')
  // This write waits for another manager to be the leader, so edge-2 returns as a follower.
  await first.mustCli('node', 'update', '--label-add', 'away=yes', 'edge-2')
  await agent.start()
  await tab.awaitText(/^$/, '.notice')
  t.equal(await tab.text('.is-grey'), '')
})

let survivor = third

scene('when the leader is killed, the cause is listed above its consequences', async (t) => {
  const isFirst = /^edge-1 leader/.test(await tab.awaitText(/edge-[13] leader/, '.map .name'))
  const [name, leader] = isFirst ? ['edge-1', first] : ['edge-3', third]
  survivor = isFirst ? third : first
  await agent.mustCli('node', 'update', '--label-add', 'printer=yes', name)
  await create('shop_report', '--constraint', 'node.labels.printer==yes', 'shop/tools:0.7')
  const failing = [
    '--restart-delay',
    '100ms',
    '--constraint',
    'node.hostname==edge-2',
    'shop/tools:0.7',
  ]
  await create('iot_collector', ...failing, 'sh', '-c', 'exit 3')
  await tab.awaitText(/shop_report shop\/tools:0\.7 1\/1/, 'tbody')
  await leader.host.powerOff()
  await tab.awaitText(new RegExp(`^${name} .*down.* shop_report\\.1 `, 'm'), '.wrong > li')
  await tab.awaitText(/^iot_collector\.1 .*failed \d+ times/m, '.wrong > li')
  await tab.awaitText(
    new RegExp(`${name} manager down for .*Unscheduled pending .*shop_report\\.1`),
    '.map',
  )
  await tab.awaitText(/edge-\d leader CPU/, '.map')
  await tab.awaitText(/shop_web shop\/web:2\.3\.1 3\/3/, 'tbody')
  t.match(await tab.text('.then'), /2 of 3 managers/)
  t.match(await tab.run(() => globalThis.document.title), /^\(\d\) berlin · Skep$/)
  await photograph('page', { width: 1000, height: 620, theme: 'light' })
  t.same(await checkLegibility(tab, 'night'), [])
  await tab.go('#/services', /iot_collector keeps failing.*shop_report waiting for a node/)
  t.same(await checkLegibility(tab, 'services'), [])
})

scene('without a leader the overview stays visible, and actions are disabled', async (t) => {
  await tab.go('#/service/shop_web', /Restart/)
  await tab.choose('Restart')
  await tab.awaitText(/Run Cancel$/, '#panel')
  await survivor.kill()
  await tab.awaitText(/lead.*edge-2/, '.notice')
  await tab.awaitText(/until the cluster has a leader\. Close$/, '#panel')
  t.same(await checkLegibility(tab, 'leaderless'), [])
  await tab.go('#/', /Nodes and tasks/)
  await tab.awaitText(/^edge-[13]\nedge-[13]$/, '.map .name a.bad')
  t.match(await tab.text('.map'), /edge-[13] manager (unreachable|down)/)
  t.same(await checkLegibility(tab, 'leaderless-cluster'), [])
  await tab.go('#/volumes', /Used by.*The cluster has no leader/)
  t.same(await checkLegibility(tab, 'leaderless-volumes'), [])
  await tab.go('#/service/shop_web', /Restart/)
  await tab.choose('Restart')
  await survivor.start()
  await tab.awaitText(/Run Cancel$/, '#panel')
  t.equal(await tab.text('.notice'), '')
})

scene('when agent ui exits, the web UI turns grey and keeps its last data', async (t) => {
  await tab.go('#/', /edge-\d (is|has been) down/)
  const colour = (): Promise<string> =>
    tab.run(
      () =>
        globalThis.getComputedStyle(globalThis.document.querySelector('.wrong .bad') as Element)
          .color,
    )
  const red = await colour()
  // The screen has opened a new stream, which must be established to receive the last message.
  await agent.mustCli('swarm', 'update', '--name', 'hamburg')
  await tab.awaitText(/hamburg/, 'header')
  await ui.stop()
  await tab.awaitText(
    /^agent ui has stopped on .+; start it again there to reconnect\. This data is \d+ s old\.$/,
    '.notice',
  )
  t.not(await colour(), red)
  t.match(await tab.text('.wrong'), /edge-\d (is|has been) down/)
  t.same(await checkLegibility(tab, 'grey'), [])
})
