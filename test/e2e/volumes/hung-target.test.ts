// Tests that a backup directory on a hanging mount fails the backup and harms nothing else.

import { mkdirSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'
import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { hungMountCommand } from '../../support/hung-mount.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'

const timeoutMs = 120_000
const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
const [agent, host] = [cluster.agent(0), cluster.lab.host(0)]
for (const name of ['hung', 'good']) {
  const path = `${cluster.lab.directory}/${name}`
  mkdirSync(path)
  const text = `RESTIC_REPOSITORY=${path}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1\n`
  await agent.cliWith(text, 'secret', 'create', name, '-')
}
for (const [at, node] of ['n1', 'n2'].entries()) {
  await agent.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', node],
    ...['--constraint', `node.hostname==${node}`, '--mount', `source=on-${node},target=/data`],
    ...['--publish', `${8000 + at}:8080`, '--label', 'skep.volume.pause=20s'],
    'nigelpoulton/ddd-web:1.0',
  )
  await cluster.awaitRunning(node, 1, { timeoutMs })
}
const mount = host.start('mount', hungMountCommand(`${cluster.lab.directory}/hung`))
await waitFor({ what: 'the mount', timeoutMs }, () => mount.log().includes('mounted'))

/** Returns the pid of the agent's child that waits for the mount. */
function awaitBlockedChild(): Promise<string> {
  const isBlocked = (pid: string) =>
    readdirSync(`/proc/${pid}/task`).some((id) =>
      readFileSync(`/proc/${pid}/task/${id}/wchan`, 'utf8').includes('fuse'),
    )
  const list = `/proc/${agent.pid}/task/${agent.pid}/children`
  return waitFor({ what: 'a blocked child', timeoutMs }, () =>
    readFileSync(list, 'utf8').match(/\d+/g)?.find(isBlocked),
  )
}

t.test('creating a target with an ignored variable prints a warning', async (t) => {
  const text = 'RESTIC_REPOSITORY=/b\nRESTIC_PASSWORD=pw\nAWS_PROFILE=x'
  const result = await agent.cliWith(text, 'secret', 'create', 'other', '-')
  t.match(result, { code: 0, stderr: /AWS_PROFILE/ })
})

const commands = [
  ['volume', 'backup', '--target', 'hung', 'on-n1'],
  ['volume', 'backup', '--target', 'hung', 'on-n2'],
  ['volume', 'backups', '--target', 'hung', 'on-n1'],
]
for (const words of selectVariants(commands, commands.slice(0, 1))) {
  t.test(`"${words.join(' ')}" fails with the reason while the node works`, async (t) => {
    const job = host.run([...agentCommand(), '-H', agent.url, ...words], timeoutMs)
    const pid = await awaitBlockedChild()
    const files = readdirSync(`/proc/${pid}/fd`).map((fd) => readlinkSync(`/proc/${pid}/fd/${fd}`))
    const shared = files.filter((file) => !/^(pipe:|anon_inode:|\/dev\/null)/.test(file))
    const expected = /^(\/memfd:pack \(deleted\),)?socket:\[\d+\],socket:\[\d+\]$/
    t.match(shared.sort().join(), expected, 'the child has only its channels and its shared file')
    await agent.mustCli('node', 'update', '--label-add', `child=${pid}`, 'n1')
    t.match((await host.run(['curl', '--silent', 'http://127.0.0.1:8000'])).stdout, '1.0')
    const other = words.includes('on-n1') ? 'on-n2' : 'on-n1'
    t.match(await agent.mustCli('volume', 'backup', '--target', 'good', other), 'Created backup')
    const result = await job
    t.match(result, { code: 1, stderr: /hung did not respond within \d+ seconds/ })
    if (words[1] === 'backup')
      t.match(result.stdout, /^Waiting for the backup target \S+hung on n1,/)
  })
}

t.test('the agent stops and starts while a job waits for the mount', async (t) => {
  const job = agent.cli('volume', 'backups', '--target', 'hung', 'on-n1')
  const pid = await awaitBlockedChild()
  await agent.stop()
  await waitFor({ what: "the child's exit", timeoutMs }, () => !readdirSync('/proc').includes(pid))
  t.not((await job).code, 0)
  await agent.start()
  await cluster.awaitAllReady()
})
