// Tests named join tokens, and machines that join at their first boot from one disk image.

import { cpSync, existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Agent, agentCommand, sourceCommand, startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const [manager, spare] = await Promise.all([startAgent(lab.host(0)), startAgent(lab.host(3))])
await manager.mustCli('swarm', 'init')

const create = (...args: readonly string[]) => manager.mustCli('token', 'create', '-q', ...args)
const isPending = (agent: Agent) => existsSync(join(agent.stateDirectory, 'deferred-join.json'))

function awaitOutput(agent: Agent, args: readonly string[], pattern: RegExp): Promise<string> {
  let output = ''
  const what = `${pattern} in the output of ${args.join(' ')}`
  return waitFor({ what, timeoutMs: 120_000, everyMs: 200, describe: () => output }, async () => {
    output = (await agent.cli(...args)).stdout
    return pattern.test(output) && output
  })
}

/** Builds a root directory like that of an image builder, which shares the machine's /run. */
const chrootScript = `
mkdir -p /run/image/etc /run/image/run/systemd/system /run/image/var/lib && cd /run/image
for name in usr lib lib64 proc dev; do
  if [ -d /$name ]; then mkdir $name; mount --rbind /$name $name; fi
done
touch agent && mount --bind "$0" agent
exec unshare --net chroot . /agent "$@"`

const token = await create('berlin', '--label', 'site=berlin', '--uses', '2', '--expires', '30d')

t.test('two clones of an image with one host name become two labelled nodes', async (t) => {
  const builder = lab.host(1)
  const args = ['join', '--defer', '--availability', 'pause', token]
  const built = await builder.run(['sh', '-ec', chrootScript, ...agentCommand(), ...args])
  t.match(built.stdout, 'No agent was started', built.stderr)
  const image = builder.pathOf('/run/image/var/lib/skep')
  t.same(readdirSync(image), ['deferred-join.json'])
  t.equal(statSync(join(image, 'deferred-join.json')).mode & 0o777, 0o600)
  if (existsSync('/usr/lib/systemd/systemd')) {
    const units = builder.pathOf('/run/image/etc/systemd/system')
    t.match(readFileSync(join(units, 'skep.service'), 'utf8'), 'ExecStart=/agent daemon\n')
    t.same(readdirSync(join(units, 'multi-user.target.wants')), ['skep.service'])
  }
  const [node = '', ...rest] = sourceCommand
  const source = 'Date.now = () => Math.round(performance.now())'
  const in1970 = [node, `--import=data:text/javascript,${encodeURIComponent(source)}`, ...rest]
  const clones = [new Agent(lab.host(1), {}), new Agent(lab.host(2), { command: in1970 })]
  await Promise.all(
    clones.map(async (clone) => {
      cpSync(image, clone.stateDirectory, { recursive: true })
      await clone.host.run(['hostname', 'pi'])
      await clone.start()
    }),
  )
  const nodes = ['node', 'ls', '--filter', 'node.label=site=berlin']
  await awaitOutput(manager, nodes, /(pi +Ready +Pause.*){2}/s)
  t.match(await manager.mustCli('token', 'ls'), /berlin +worker +used-up +0 of 2 .* pi and pi/)
  t.same(clones.map(isPending), [false, false])
})

t.test('a rejected machine says why, and joins when its token file is replaced', async (t) => {
  const file = join(spare.host.directory, 'token.txt')
  const brief = await create('brief', '--expires', '1s')
  await awaitOutput(manager, ['token', 'inspect', '-f', '{{.State}}', 'brief'], /expired/)
  t.match((await spare.cli('join', brief)).stderr, 'join token brief has expired: run')
  await manager.mustCli('token', 'rm', 'brief')
  t.match((await spare.cli('join', brief)).stderr, 'join token brief was removed')

  await spare.mustCli('join', '--defer', '--token-file', file)
  await awaitOutput(spare, ['status'], /is missing or empty/)
  t.equal(await spare.mustCli('leave'), 'The deferred join was cancelled.')
  t.notOk(isPending(spare))

  writeFileSync(file, token)
  await spare.mustCli('join', '--defer', '--token-file', file)
  await spare.restart('kill')
  await awaitOutput(spare, ['status'], /join token berlin is\s+used\s+up/)
  await awaitOutput(manager, ['status'], /Join token berlin is used up/)
  writeFileSync(file, `\ufeff${await create('paris', '--remove-after', '1s')}\r\n`)
  await awaitOutput(manager, ['token', 'ls'], /paris .* n4/)
  t.notMatch((await manager.cli('status')).stdout, 'Join token')
  t.notMatch(spare.log() + manager.log(), token.split('-')[3])
  await spare.mustCli('leave')
  await awaitOutput(manager, ['token', 'inspect', 'paris'], /"Nodes": \[\]/)
})

t.test('a key rotation revokes named tokens, and init cancels a deferred join', async (t) => {
  const old = await create('old')
  const rotated = await manager.cli('ca', '--rotate', '--detach')
  t.match(rotated.stderr, 'revoked these join tokens, also in disk images: old and paris')
  await spare.mustCli('join', '--defer', old)
  await awaitOutput(spare, ['status'], /--rotate"\s+has\s+revoked\s+it/)
  await spare.mustCli('swarm', 'init')
  t.notOk(isPending(spare))
})

t.test('the built-in tokens accept their flags before and after the role', async (t) => {
  const before = await manager.mustCli('token', '-q', 'worker')
  t.equal(await manager.mustCli('token', 'worker', '-q'), before)
  t.not(await manager.mustCli('token', '--rotate', '-q', 'worker'), before)
})
