// Tests alerts with real agents. Targets are created and tested, a task fails, and its alert
// arrives. Alerts that have a delay, such as that of a lost node, are tested in virtual time in
// test/core/machine/alerts.test.ts.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAlertLab } from '../../support/alert-lab.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const { manager, url, received, awaitRequest } = await startAlertLab(lab)
const host = manager.url

function create(name: string, format: string): readonly string[] {
  return ['secret', 'create', '--label', `skep.alert=${format}`, name, '-']
}

await manager.mustCli('swarm', 'update', '--name', 'Köln')
await mustDocker({ host, input: `${url}/s3cr3t-hook\n` }, ...create('hook', 'webhook'))

t.test("an invalid target is rejected, also from Docker's CLI and from a stack file", async (t) => {
  const bad = await docker({ host, input: 'ntfy.sh/s3cr3t' }, ...create('bad', 'ntfy'))
  t.match(bad, {
    code: 1,
    stderr: /secret bad has the label skep.alert, so it must contain one URL/,
  })
  const template = await manager.cliWith(`${url}/s3cr3t`, ...create('bad', '{{.Text}}'))
  t.match(template, { code: 1, stderr: /can't evaluate field Text.*a template can use .ID/ })
  const stack = await deploy('s3cr3t')
  t.match(stack, { code: 1, stderr: /must contain one URL/ })
  t.notMatch(bad.stderr + template.stderr + stack.stderr, 's3cr3t')
  t.equal(await manager.mustCli('secret', 'ls', '--format', '{{.Name}}'), 'hook')
})

/** Deploys a stack with an alert target that has the given content. */
function deploy(content: string) {
  const directory = manager.host.directory
  writeFileSync(join(directory, 'url'), content)
  const chat = { file: './url', labels: { 'skep.alert': '{"text":{{json .Message}}}' } }
  const idle = { image: 'idle.example/none', deploy: { replicas: 0 } }
  const path = join(directory, 'stack.yml')
  writeFileSync(path, JSON.stringify({ services: { idle }, secrets: { chat } }))
  return manager.cli('stack', 'deploy', '--detach', '--resolve-image', 'never', '-c', path, 'ops')
}

t.test(
  'targets of each kind can be created, and status --tell sends them a test alert',
  async (t) => {
    t.match(await deploy(`${url}/s3cr3t-chat`), { code: 0 })
    await mustDocker({ host, input: `${url}/s3cr3t-phone` }, ...create('phone', 'ntfy'))
    await mustDocker({ host, input: `${url}/s3cr3t-first` }, ...create('first', 'ntfy'))
    t.match(await manager.cli('status', '--tell', 'first'), { code: 0, stderr: /skep.alert=alive/ })
    await mustDocker({ host, input: `${url}/s3cr3t-watch` }, ...create('watch', 'alive'))
    await mustDocker({ host, input: `${url}/gone/s3cr3t` }, ...create('gone', 'webhook'))
    await mustDocker({ host, input: 'password' }, 'secret', 'create', 'plain', '-')
    t.match(await awaitRequest('/s3cr3t-watch'), { method: 'GET', body: '' })
    t.match(await manager.cli('status', '--tell', 'phone'), {
      code: 0,
      stdout: /^Sent a test alert to phone\./,
      stderr: /^$/,
    })
    t.match(received('/s3cr3t-phone')[0], { method: 'POST', body: /No problems/ })
    const gone = await manager.cli('status', '--tell', 'gone')
    t.match(gone, {
      code: 1,
      stderr: /cannot deliver the test alert to gone: the server responded with HTTP 404/,
    })
    t.match(await manager.cli('status', '--tell', 'plain'), {
      code: 1,
      stderr: /is not an alert receiver/,
    })
  },
)

t.test('the alert for a failed task arrives once at each target', async (t) => {
  await importImage(manager, shellImage('shell'))
  await manager.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'once'],
    ...['--restart-condition', 'none', '--constraint', 'node.role==manager', 'shell:1', 'false'],
  )
  const hook = await awaitRequest('/s3cr3t-hook')
  const message =
    /^once\.1 has failed and will not be restarted: non-zero exit \(1\)\.\nagent service logs .*once$/
  t.match(JSON.parse(hook.body), {
    id: String,
    state: /^begun$/,
    status: /^firing$/,
    subject: 'once.1',
    message,
    since: String,
    cluster: 'Köln',
    urgent: true,
  })
  t.match(JSON.parse((await awaitRequest('/s3cr3t-chat')).body), { text: message })
  const phone = await waitFor({ what: 'the message for ntfy', timeoutMs: 60_000 }, async () =>
    received('/s3cr3t-phone').at(1),
  )
  t.match(phone, { body: message, headers: { 'x-priority': 'high', 'x-title': /^=\?UTF-8\?B\?/ } })
  await awaitRequest('/gone/s3cr3t', 2)
  t.equal(received('/s3cr3t-hook').length, 1, 'a retry goes only to the target that failed')
})

t.test('status names a target that rejects alerts, and no output shows its URL', async (t) => {
  const { stdout } = await manager.cli('status')
  t.match(stdout, /^Cluster Köln: /)
  t.match(
    stdout,
    /gone is rejecting alerts \(since \d\d:\d\d\): the server responded with HTTP 404/,
  )
  const until = Math.ceil(Date.now() / 1000)
  const paths = [
    '/swarm',
    '/secrets',
    '/info',
    '/skep/overview',
    `/events?tasks=true&since=1&until=${until}`,
  ]
  const answers = await Promise.all(paths.map((path) => manager.request({ path })))
  t.same(new Set(answers.map(({ status }) => status)), new Set([200]))
  t.match(answers.at(-1)?.body, 'Alert sent to hook: once.1 has failed')
  t.match(manager.log(), /alert\.not-told .*target=gone/)
  t.notMatch([stdout, manager.log(), ...answers.map(({ body }) => body)].join(), /s3cr3t|:8099/)
})

t.test('the only manager sends an alert when it stops, but not when it restarts', async (t) => {
  await manager.mustCli('restart')
  await manager.mustCli('secret', 'rm', 'gone')
  t.equal(received('/s3cr3t-hook').length, 1)
  await manager.stop()
  const { body } = await awaitRequest('/s3cr3t-hook', 1)
  t.has(JSON.parse(body), { status: 'firing', title: 'n1 is stopping', urgent: true })
})
