// Tests that tasks go to the nodes that have their paths and devices, and that a deployment reports
// what no node can run. Each machine has its own /run.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 2 })
const words = (line: string): readonly string[] => line.split(' ')
const create = (name: string, flags: string) =>
  cluster.cli(0, ...words(`service create -d --no-resolve-image --name ${name} ${flags} ${web1}`))

async function runOn(place: number, line: string): Promise<void> {
  const { code, stderr } = await cluster.lab.host(place).run(words(line))
  if (code !== 0) throw new Error(`${line}: ${stderr}`)
}

/** Waits until the service runs, and returns the node of each task that it has ever had. */
async function nodesOf(name: string, count = 1): Promise<readonly string[]> {
  await cluster.awaitRunning(name, count)
  const text = await cluster.must(0, 'service', 'ps', '--format', '{{.Node}}', name)
  return text.split('\n').sort()
}

function awaitOutput(line: string, pattern: RegExp): Promise<string> {
  let last = ''
  return waitFor({ what: line, timeoutMs: 60_000, describe: () => last }, async () => {
    last = (await cluster.cli(0, ...words(line))).stdout
    return pattern.test(last) ? last : undefined
  })
}

function deploy(name: string, services: Record<string, unknown>) {
  const path = join(cluster.lab.host(0).directory, `${name}.yml`)
  writeFileSync(path, JSON.stringify({ version: '3.8', services }, null, 1))
  return cluster.cli(0, 'stack', 'deploy', '--resolve-image', 'never', '-c', path, name)
}

t.test('a task goes to the only node with its directory or device immediately', async (t) => {
  await runOn(2, 'mkdir /run/blog')
  await runOn(1, 'ln -s /dev/zero /run/stick')
  t.same((await create('blog', '--replicas 2 --mount type=bind,src=/run/blog,dst=/b')).stderr, '')
  await create('radio', '--label skep.devices=/run/stick:/dev/stick')
  t.same(await nodesOf('blog', 2), ['n3', 'n3'])
  t.same(await nodesOf('radio'), ['n2'])
})

t.test('an update sees that a device has moved to another node', async (t) => {
  await runOn(1, 'rm /run/stick')
  await runOn(2, 'ln -s /dev/zero /run/stick')
  await cluster.must(0, ...words('service update -d --force --stop-grace-period 0s radio'))
  await awaitOutput('service ps radio', /n3 +Running +Running/)
  t.same(await nodesOf('radio'), ['n2', 'n3'])
})

t.test('a service may be created before its directory', async (t) => {
  const needs =
    /it needs bind source \/run\/later \(n1, n2, n3: does not exist\); create or correct/
  const created = await create('early', '--mount type=bind,src=/run/later,dst=/b')
  t.match(created, { code: 0, stderr: /^No node can run service early now: / })
  t.match(created.stderr, needs)
  await awaitOutput('service ps --no-trunc early', needs)
  await awaitOutput('status', /early\.1 is pending: it needs bind source \/run\/later/)
  await runOn(1, 'mkdir /run/later')
  t.same(await nodesOf('early'), ['n2'])
})

t.test('a feature that no node supports is rejected before anything is created', async (t) => {
  const needs =
    /no node can run service \w+: it needs log driver fluentd \(n1, n2, n3: the built-in/
  t.match(await create('logs', '--log-driver fluentd'), { code: 1, stderr: needs })
  const updated = await cluster.cli(0, ...words('service update -d --log-driver fluentd blog'))
  t.match(updated, { code: 1, stderr: needs })
  const deployed = await deploy('shop', {
    fine: { image: web1 },
    waits: { image: web1, volumes: ['/run/never:/x'] },
    loud: { image: web1, logging: { driver: 'fluentd' } },
  })
  t.match(deployed, { code: 1, stdout: /^$/, stderr: needs })
  t.match(deployed.stderr, /shop\.yml:\d+: services\.loud\.logging: /)
  t.match(deployed.stderr, /WARNING: .*shop\.yml:\d+: services\.waits\.volumes: No node can run/)
  t.notMatch(await cluster.must(0, 'service', 'ls'), /logs|shop/)
  t.notMatch(await cluster.must(0, 'network', 'ls'), /shop/)
})

t.test('other API clients get a warning instead of an error', async (t) => {
  const TaskTemplate = { ContainerSpec: { Image: web1 }, LogDriver: { Name: 'fluentd' } }
  const body = { Name: 'api', TaskTemplate }
  const answer = await cluster.agent(0).json({ method: 'POST', path: '/services/create', body })
  t.match(answer, { Warnings: [/^No node can run service api: it needs log driver fluentd/] })
  await awaitOutput('service ps --no-trunc api', /Pending .*it needs log driver fluentd/)
})
