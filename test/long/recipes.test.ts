// Runs the recipes of docs/recipes.md and the move of the state directory in docs/configuration.md
// from those pages, in the format that test/e2e/support/manual-page.ts describes. Also follows the
// steps of docs/nodes.md for shutting down a cluster and for renaming a node.
//
// The lab's hosts have no systemd. The test therefore starts the command of a unit itself, and a
// shutdown is `agent stop` followed by a power cut. All hosts share one home directory, which
// replaces the copying of files between them.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Stage } from '../../scripts/demo/stage.ts'
import { installMissing, recipeNeeds } from '../../scripts/lab/packages.ts'
import { parseSteps, runCommand, type Terminal } from '../e2e/support/manual-page.ts'
import { agentCommand } from '../support/agent.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, webImage } from '../support/images/images.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { switchAddress } from '../support/web/pebble.ts'

interface Site extends Terminal {
  readonly lab: Lab
  readonly home: string
  /** Returns the output of a command line on a machine, counting from 1. Throws if it fails. */
  must(line: string, machine?: number): Promise<string>
  /** Repeats a command line on the first machine until its output matches. */
  until(line: string, expected: RegExp): Promise<string>
}

const image = 'registry.example/shop'
const create = 'agent service create --detach --no-resolve-image --label skep.pull=never'
const timeout = 600_000

await installMissing((line) => t.comment(line), recipeNeeds)

t.test('a canary is rolled back alone, or is followed by the others', { timeout }, async (t) => {
  const site = await openSite(t, 1)
  await formCluster(site, ['manager'])
  await follow(site, sectionOf('recipes', 'Release a canary'))
  const list = (format: string): string =>
    `agent service ps shop_web --filter desired-state=running --format '${format}' | sort`
  await site.until(list('{{.Image}}'), /^(\S+:2\n){3}$/)
  await site.until('agent status', /no problems/)

  const rejections = {
    'a failed health check': (task: string) => `agent exec ${task} rm /www/index.html`,
    'the operator': () => 'agent service rollback --detach shop_web',
  }
  for (const [name, reject] of Object.entries(rejections)) {
    await site.must('TAG=3 agent stack deploy -c compose.yaml shop')
    const tasks = await site.until(list('{{.Image}} {{.ID}} {{.CurrentState}}'), /:3 \w+ Running/)
    const [first = '', second = '', canary = ''] = tasks.match(/(?<=:\d )\w+/g) ?? []
    t.match(tasks, /^(\S+:2 .*\n){2}\S+:3 /, 'one replica has the new version')
    // Only the long delay can cause a rollback after the default monitoring period of 5 seconds.
    await site.until(list('{{.Image}} {{.CurrentState}}'), /:3 Running ([7-9]|\d\d) seconds/)
    await site.must(reject(canary))
    await site.until(
      "agent service inspect --format '{{.UpdateStatus.State}}' shop_web",
      /rollback_completed/,
    )
    const after = await site.must(list('{{.Image}} {{.ID}}'))
    t.match(after, /^(\S+:2 \w+\n?){3}$/, `${name} restores the old version`)
    t.ok(after.includes(first) && after.includes(second), 'the other replicas kept their tasks')
  }
})

t.test('the loop over sites reports each site that is not healthy', { timeout }, async (t) => {
  const site = await openSite(t, 3)
  const program = join(import.meta.dirname, '../support/programs/alert-target.program.ts')
  const command = [process.execPath, program, switchAddress, '8099']
  const monitor = site.lab.startOnSwitch('monitor', command)
  await waitFor({ what: 'the monitor', timeoutMs: 60_000 }, () => /listening/.test(monitor.log()))
  for (const machine of [2, 3]) await site.must('agent init --no-service --acme off', machine)
  await follow(site, sectionOf('recipes', 'Watch many sites'), {
    'https://monitor.example': `http://${switchAddress}:8099`,
  })
  t.match(monitor.log(), '"path":"/berlin"', 'the monitor has heard from the site')

  await site.must(`${create} --name report --constraint node.labels.printer==yes ${image}:1`, 2)
  await site.until('sh sites.sh; echo "exit $?"', /report\.1 is pending.*paris: ok\nexit 1/s)
  await site.must('agent service rm report', 2)
  site.lab.host(2).cut()
  await site.until('sh sites.sh; echo "exit $?"', /^berlin: ok\nparis: (?!ok).*exit 1/s)
  // An empty AGENT_KEY would select the local agent, which is healthy on n2.
  const empty = await site.shell(': > paris.key; sh sites.sh', 2)
  t.match(empty, { code: 1, stdout: /^berlin: ok\nparis: (?!ok)/ }, 'an empty key file is an error')
})

t.test('a manager unlocks itself only while Tang is reachable', { timeout }, async (t) => {
  const site = await openSite(t, 2)
  const [manager, server] = [site.lab.host(0), site.lab.host(1)]
  await formCluster(site, ['manager'])
  await site.must('agent swarm update --autolock=true')
  await site.must(`echo hidden | agent secret create password -`)
  await site.must(`${create} --name web --secret password ${image}:1`)
  await site.must('mkdir /var/lib/tang; /usr/libexec/tangd-keygen /var/lib/tang', 2)
  const tangd = 'EXEC:/usr/libexec/tangd /var/lib/tang'
  server.start('tang', ['socat', 'TCP-LISTEN:80,fork,reuseaddr', tangd])
  const thumbprint = await waitFor({ what: 'Tang', timeoutMs: 60_000 }, async () => {
    const { code, stdout } = await site.shell('tang-show-keys', 2)
    return code === 0 && stdout.trim()
  })
  const systemctl =
    '#!/bin/sh\n[ "$1 $2" = "enable --now" ] && cat "/etc/systemd/system/$3.service"'
  writeFileSync(join(manager.directory, 'bin/systemctl'), systemctl, { mode: 0o755 })
  await follow(site, sectionOf('recipes', 'Unlock a manager without a visit'), {
    'tang.example': server.address,
    THUMBPRINT: thumbprint,
  })

  server.cut()
  await manager.powerOff()
  await boot(site, 1)
  const start = await site.must("sed -n 's/^ExecStart=//p' /etc/systemd/system/skep-unlock.service")
  const path = await site.must('echo "PATH=$PATH"')
  const unit = manager.start('skep-unlock', ['env', '-i', path, ...start.split(' ')])
  const failure = { what: 'a failed attempt', timeoutMs: 180_000, describe: () => unit.log() }
  await waitFor(failure, () => unit.log().includes('Error communicating with'))
  t.equal(await site.must("agent info --format '{{.Swarm.LocalNodeState}}'"), 'locked')
  server.repair()
  await site.until('agent exec web.1 cat /run/secrets/password', /^hidden/)
})

t.test('a cluster that was shut down starts again with its data', { timeout }, async (t) => {
  const site = await openSite(t, 4)
  await formCluster(site, ['manager', 'manager', 'manager', 'worker'])
  await site.must(`${create} --name web --replicas 4 --publish 8080:8080 ${image}:1`)
  await storeData(site, 'db', '--constraint node.role==worker')
  await site.until('agent status', /no problems/)

  for (const [index, host] of site.lab.hosts.entries()) {
    await site.must('agent stop', index + 1)
    await host.powerOff()
  }
  await Promise.all(site.lab.hosts.map((_, index) => boot(site, index + 1)))
  await site.until('agent status', /no problems/)
  t.equal(await site.must('agent exec db.1 cat /data/file'), 'kept')
  t.match(await site.until('curl -s http://127.0.0.1:8080/', /version/), 'version 1')
})

t.test('a renamed node keeps its ID, labels and volumes', { timeout }, async (t) => {
  const site = await openSite(t, 2)
  await formCluster(site, ['manager', 'worker'])
  await site.must('agent node update --label-add zone=east n2')
  await storeData(site, 'db', '--constraint node.labels.zone==east')
  await site.must(`${create} --name named --constraint node.hostname==n2 ${image}:1`)
  await site.until('agent status', /no problems/)
  const inspect = "agent node inspect --format '{{.ID}} {{json .Spec.Labels}}'"
  const before = await site.must(`${inspect} n2`)

  await site.must('hostname edge-2; agent restart', 2)
  await site.until('agent node ls', /edge-2 +Ready/)
  t.equal(await site.must(`${inspect} edge-2`), before)
  await site.until('agent status', /no node satisfies node\.hostname==n2/)
  await site.must('agent service rm named; agent service update --force db')
  t.equal(await site.must('agent exec db.1 cat /data/file'), 'kept')
})

t.test('a moved state directory keeps the cluster and its volumes', { timeout }, async (t) => {
  const site = await openSite(t, 2)
  await formCluster(site, ['manager', 'worker'])
  for (const name of ['plain', 'copied']) {
    await site.must(`agent volume create --node n1 ${name}`)
    await storeData(site, name, name === 'copied' ? '--label skep.volume.copies=2' : '')
  }
  await site.until('agent volume ls', /Copy from n1 \(.* old\)/)
  const disk = join(site.lab.directory, 'disk.img')
  await site.must(`mke2fs -q -t ext4 ${disk} 1G`)

  await follow(site, sectionOf('configuration', 'Move the state directory'), { DEVICE: disk })
  await site.until('agent exec plain.1 cat /data/file', /^kept/)
  await site.until('agent status', /agent volume accept/)
  await site.must('agent volume accept copied')
  await site.until('agent exec copied.1 cat /data/file', /^kept/)
  const discard = /agent volume discard [^"]+/
  const report = await site.until('agent status', discard)
  await site.must(`${discard.exec(report)?.[0]}; rm -r /var/lib/skep.old`)
  await site.until('agent status', /no problems/)
  t.match(await site.must('findmnt -no FSTYPE /var/lib/skep'), /^ext4/)
  for (const name of ['plain', 'copied']) {
    await site.must(`agent service update --force ${name}`)
    t.equal(await site.must(`agent exec ${name}.1 cat /data/file`), 'kept')
  }
})

/** Returns the text between a heading of a page and the next heading. */
function sectionOf(page: string, title: string): string {
  const text = readFileSync(join(import.meta.dirname, `../../docs/${page}.md`), 'utf8')
  const section = text.split(/^##+ /m).find((each) => each.startsWith(`${title}\n`))
  if (section === undefined) throw new Error(`docs/${page}.md has no section "${title}"`)
  return section
}

/** Runs the steps of a section, after replacing its placeholders with the lab's values. */
async function follow(
  site: Site,
  section: string,
  values: Readonly<Record<string, string>> = {},
): Promise<void> {
  let text = section
  for (const [placeholder, value] of Object.entries(values)) {
    if (!text.includes(placeholder)) throw new Error(`the section lacks ${placeholder}`)
    text = text.replaceAll(placeholder, value)
  }
  for (const step of parseSteps(text.replace(/^ {3}/gm, ''))) {
    if (step.type === 'file') writeFileSync(join(site.home, step.name), step.content)
    else await runCommand(site, step, /^(agent service (ls|ps) |sh sites\.sh)/)
  }
}

async function openSite(t: Test, hosts: number): Promise<Site> {
  const lab = await openLab({ hosts })
  t.teardown(() => lab.close())
  const stage = new Stage(lab, agentCommand()[0] ?? '')
  const home = join(lab.host(0).directory, 'home')
  const site: Site = {
    lab,
    home,
    shell: (line, machine) => stage.shell(`export HOME=${home}; cd; ${line}`, machine),
    must: async (text, machine = 1) =>
      (await runCommand(site, { type: 'command', machine, text, shown: [] }, /^$/)).trim(),
    until: (line, expected) =>
      stage.shellUntil(`${expected} from ${line}`, `cd; ${line}`, (text) => expected.test(text)),
  }
  for (const index of lab.hosts.keys()) await mountOwnDirectories(site, index + 1)
  return site
}

/** Keeps the files that the pages install off the machine that runs the test. */
async function mountOwnDirectories(site: Site, machine: number): Promise<void> {
  for (const path of ['/var/lib', '/usr/local/sbin', '/etc/systemd/system']) {
    const own = join(site.lab.host(machine - 1).directory, 'own', path)
    mkdirSync(own, { recursive: true })
    await site.must(`mount --bind ${own} ${path}`, machine)
  }
}

async function boot(site: Site, machine: number): Promise<void> {
  const host = site.lab.host(machine - 1)
  host.resetNetwork()
  await host.powerOn()
  await mountOwnDirectories(site, machine)
  await site.must('agent start', machine)
}

/** Joins the first machines in these roles, and gives each of them three versions of the image. */
async function formCluster(site: Site, roles: readonly ('manager' | 'worker')[]): Promise<void> {
  const tags = ['1', '2', '3']
  for (const tag of tags) {
    const plan = webImage(tag, image)
    const [layers, names] = [[imageArchive(plan)], [`${image}:${tag}`]]
    const archive = savedImage({ layers, names, config: { Cmd: plan.command } })
    writeFileSync(join(site.home, `${tag}.tar`), archive)
  }
  for (const [index, role] of roles.entries()) {
    const command = index === 0 ? 'init' : `join ${await site.must(`agent token ${role} -q`)}`
    await site.must(`agent ${command} --no-service`, index + 1)
    for (const tag of tags) await site.must(`agent image load -i ${tag}.tar`, index + 1)
  }
}

/** Creates a service that has written a file to the volume of the same name. */
async function storeData(site: Site, name: string, flags: string): Promise<void> {
  await site.must(`${create} --name ${name} --mount src=${name},dst=/data ${flags} ${image}:1`)
  await site.until(`agent exec ${name}.1 sh -c 'echo kept | tee /data/file'`, /^kept/)
}
