// Tests device cgroup rules and CDI devices on the built-in runtime. Each machine has its own /run,
// and therefore its own /var/run/cdi. No driver has the major number 60, so opening such a device
// fails with "No such device or address" if it is allowed, and with "not permitted" otherwise.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 1 })

async function install(place: number, name: string, text: string): Promise<void> {
  const script =
    'mkdir -p /run/cdi && printf %s "$1" >/run/cdi/new && mv /run/cdi/new "/run/cdi/$0"'
  const { code, stderr } = await cluster.lab.host(place).run(['sh', '-c', script, name, text])
  if (code !== 0) throw new Error(stderr)
}

function awaitOutput(line: string, pattern: RegExp): Promise<string> {
  let last = ''
  return waitFor({ what: line, timeoutMs: 60_000, describe: () => last }, async () => {
    last = (await cluster.cli(0, ...line.split(' '))).stdout
    return pattern.test(last) ? last : undefined
  })
}

function running(script: string, settings: object): object {
  const entrypoint = ['sh', '-c', `exec 2>&1; ${script}; echo finished; exec sleep 1d`]
  return { image: web1, entrypoint, stop_grace_period: '0s', ...settings }
}

/** Like NVIDIA's hooks, this hook finds the container's root through its state and its bundle. */
const hook = `
bundle=$(sed 's/.*"bundle":"\\([^"]*\\)".*/\\1/')
root=$(sed 's/.*"path":"\\([^"]*\\)".*/\\1/' "$bundle/config.json")
test -c "$root/dev/card0" && test -f "$root/usr/lib/libcard.so.1" || exit 1
ln -s libcard.so.1 "$root/usr/lib/$LINK"
mkdir "$root/hooked" && mount -t tmpfs from-hook "$root/hooked"`

const specification = `---
cdiVersion: 0.7.0
kind: nvidia.com/gpu
devices:
  - name: 0
    containerEdits:
      deviceNodes:
        - {path: /dev/card0, hostPath: /dev/zero}
        - {path: /dev/cardctl, type: c, major: 60, minor: 1, fileMode: 384}
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  additionalGids: [44]
  mounts:
    - {hostPath: /run/cdi/libcard, containerPath: /usr/lib/libcard.so.1, options: [ro, nosuid, bind]}
  hooks:
    - hookName: createContainer
      path: /bin/sh
      args: [sh, -ec, ${JSON.stringify(hook)}]
      env: [LINK=libcard.so, "PATH=/usr/bin:/bin"]
`

t.test('a deployment warns about a missing device and a missing file system', async (t) => {
  const services = {
    gpu: running(
      'cat /usr/lib/libcard.so; echo $$NVIDIA_VISIBLE_DEVICES; id -G; head -c3 /dev/card0 | wc -c; cat /dev/cardctl; grep from-hook /proc/mounts; touch /x; ls /run/cdi',
      {
        gpus: [{ count: 1 }],
        environment: { NVIDIA_VISIBLE_DEVICES: 'all' },
        user: '1000:1000',
        read_only: true,
      },
    ),
    rules: running(
      'mknod /dev/a c 60 0; mknod /dev/b c 60 1; cat /dev/a; tee /dev/a </dev/null; cat /dev/b',
      { device_cgroup_rules: ['c 60:0 r'] },
    ),
    share: running('true', {
      volumes: ['share:/share'],
      deploy: { restart_policy: { condition: 'none' } },
    }),
  }
  const volumes = { share: { driver_opts: { type: 'nosuchfs', device: 'none' } } }
  const path = join(cluster.lab.host(0).directory, 'compose.yaml')
  writeFileSync(path, JSON.stringify({ services, volumes }, null, 1))
  const deployed = await cluster.cli(
    0,
    ...'stack deploy -d --resolve-image never -c'.split(' '),
    path,
    'a',
  )
  t.equal(deployed.code, 0, deployed.stderr)
  t.match(deployed.stderr, /it needs CDI device gpu:1 \(n1, n2: not in any CDI specification\)/)
  t.match(deployed.stderr, /it needs file system nosuchfs \(n1, n2: not in the kernel or its/)
  await cluster.must(0, 'service', 'rm', 'a_share')
})

t.test('a device cgroup rule allows exactly the access that it names', async (t) => {
  const log = await awaitOutput('service logs --raw a_rules', /finished/)
  t.match(log, /cat: .*\/dev\/a.*No such device/)
  t.match(log, /tee: .*\/dev\/a.*not permitted/)
  t.match(log, /cat: .*\/dev\/b.*not permitted/)
})

t.test('status names a broken specification', async () => {
  await install(0, 'broken.json', '{"cdiVersion": "0.6.0", "kind": "gpu"}')
  await install(1, 'card.yaml', 'devices: [')
  await awaitOutput('status', /n1: The CDI specification \/var\/run\/cdi\/broken.json is invalid/)
  await awaitOutput('status', /n2: The CDI specification \/var\/run\/cdi\/card.yaml is invalid/)
})

t.test('a waiting task starts with all edits when a node gets the specification', async (t) => {
  await install(1, 'libcard', 'library\n')
  await install(1, 'card.yaml', specification)
  await awaitOutput('service ps --no-trunc a_gpu', /n2 +Running +Running/)
  const log = await awaitOutput('service logs --raw a_gpu', /finished/)
  t.match(log, /^library\nvoid\n1000 44\n3\n.*cardctl.*No such device.*\nfrom-hook \/hooked tmpfs/)
  t.match(log, /touch: .*Read-only file system\nls: .*No such file/)
  t.match(await cluster.must(0, 'node', 'inspect', '--pretty', 'n2'), /CDI:\s+nvidia.com\/gpu=0/)
})

t.test('a hook that fails, hangs or is missing keeps its container from starting', async () => {
  const hooks = {
    fails: [{ path: '/bin/false' }, /CDI hook \/bin\/false \(its output is in .*has failed/],
    hangs: [{ path: '/bin/sleep', args: ['sleep', '600'], timeout: 1 }, /waiting 1 s for CDI hook/],
    absent: [{ path: '/no/hook' }, /CDI hook \/no\/hook: no such file/],
  } as const
  const devices = Object.entries(hooks).map(([name, [own]]) => ({
    name,
    containerEdits: { hooks: [{ hookName: 'createRuntime', ...own }] },
  }))
  await install(0, 'broken.json', JSON.stringify({ cdiVersion: '0.6.0', kind: 'a.org/b', devices }))
  await Promise.all(
    Object.entries(hooks).map(async ([name, [, error]]) => {
      const flags = `--name ${name} --restart-condition none --label skep.cdi-devices=a.org/b=${name}`
      await cluster.must(0, ...`service create -d --no-resolve-image ${flags} ${web1}`.split(' '))
      await awaitOutput(`service ps --no-trunc ${name}`, error)
    }),
  )
})
