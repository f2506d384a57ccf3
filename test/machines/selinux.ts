// Checks for the machine that enforces SELinux. They run after it has formed a cluster and loaded
// the README's web image.

import type { Test } from 'tap'
import type { Machine } from '../support/machines/machine.ts'
import { checkI386Sockets, waitMs } from '../support/machines/machine-story.ts'
import { waitFor } from '../support/wait.ts'

const web = 'nigelpoulton/ddd-web:1.0'
const confined = 'system_u:system_r:skep_container_t:s0'
const agents = 'system_u:system_r:initrc_t:s0'
const ownContext = 'cat /proc/self/attr/current'

/** Each service sleeps for a different duration, which identifies its process on the host. */
const services = {
  plain: {
    image: web,
    command: 'sleep 7001',
    secrets: ['word'],
    volumes: ['/srv:/srv', 'data:/data', '/proc/sys/kernel:/kernel'],
    healthcheck: {
      test: 'grep -q skep_container_t /proc/self/attr/current',
      interval: '10s',
      timeout: '120s',
    },
  },
  strict: {
    image: web,
    command: "sh -c 'httpd -p 8099 -h / && echo up && exec sleep 7002'",
    init: true,
    tty: true,
    user: '1000',
    security_opt: ['no-new-privileges:true'],
  },
  privileged: { image: web, command: 'sleep 7003', privileged: true },
  disabled: { image: web, command: 'sleep 7004', security_opt: ['label:disable'] },
  mounting: {
    image: web,
    cap_add: ['SYS_ADMIN'],
    command: "sh -c 'mount -t tmpfs none /dev/shm && exec sleep 7005'",
  },
}

/** Shell commands to run in the `plain` service, and whether the policy must allow them. */
const actions = [
  { name: 'a secret', line: 'cat /run/secrets/word', isAllowed: true },
  { name: 'writing a file of the image', line: 'echo >>/version', isAllowed: true },
  { name: 'writing to a bind mount', line: 'echo >/srv/written', isAllowed: true },
  {
    name: 'running a program from a volume',
    line: 'cp /bin/sh /data && /data/sh -c :',
    isAllowed: true,
  },
  { name: 'writing to the log through /proc', line: 'echo >/proc/1/fd/1', isAllowed: true },
  { name: 'signaling a process in the same container', line: 'kill -0 1', isAllowed: true },
  { name: 'connecting to a host port', line: 'wget -O- 127.0.0.1:8099/version', isAllowed: true },
  { name: 'reading a sysctl', line: 'cat /kernel/panic', isAllowed: true },
  { name: 'writing a sysctl', line: 'echo 0 >/kernel/panic', isAllowed: false },
  {
    name: 'changing the SELinux context',
    line: `echo ${agents} >/proc/self/attr/current`,
    isAllowed: false,
  },
]

/** Checks that containers are confined. `said` is the standard error of `agent init`. */
export async function checkSelinux(t: Test, machine: Machine, said: string): Promise<void> {
  t.equal(await machine.must('cat /sys/fs/selinux/enforce'), '1')
  t.match(said, 'Copied this executable to /usr/local/bin/agent')
  await awaitLine(machine, '! pgrep -x semodule')
  t.notMatch(await machine.must('agent info 2>&1'), 'not confined by SELinux')
  await deployServices(machine)

  const pids: string[] = []
  for (const [index, want] of [confined, confined, agents, agents, agents].entries()) {
    const pid = await awaitLine(machine, `pgrep -f "^sleep ${7001 + index}"`)
    t.match(await machine.must(`cat /proc/${pid}/attr/current`), want, Object.keys(services)[index])
    pids.push(pid)
  }
  // A task with a health check counts as running only after the check has passed.
  await awaitLine(machine, 'agent service ls | grep "se_plain .* 1/1"')
  const script = actions.map(({ line }) => `(${line}) 2>&1 >/dev/null; echo "=$?"`).join('; ')
  const results = (await machine.must(`agent exec se_plain.1 sh -c '${script}'`)).split(
    /(?<==\d+)\n/,
  )
  for (const [index, { name, isAllowed }] of actions.entries()) {
    t.match(results[index], isAllowed ? /=0$/ : /permission denied/i, name)
  }
  t.match(await machine.must(`agent exec -t se_strict.1 ${ownContext}`), confined, 'a terminal')
  await checkI386Sockets(t, machine, (words) => `agent exec se_plain.1 ${words}`)
  await checkSecretLabel(t, machine)

  await machine.must(`kill -KILL $(ps -o ppid= -p ${pids[0]})`)
  await awaitLine(machine, `! test -e /proc/${pids[0]}`)
  t.pass('a container exits when its launcher is killed')
  await machine.must('agent stack rm se')
}

/**
 * Checks that secrets have the type container_file_t if the policy defines it. Containers of
 * `dockerd --selinux-enabled` can read only that type.
 */
async function checkSecretLabel(t: Test, machine: Machine): Promise<void> {
  const label = 'system_u:object_r:container_file_t:s0'
  const isKnown = (await machine.run(`printf ${label} >/sys/fs/selinux/context`)).code === 0
  const mounts = await machine.must('agent exec se_plain.1 grep /run/secrets/word /proc/mounts')
  t.equal(mounts.includes(`context=${label}`), isKnown, `the label of a secret: ${mounts}`)
}

async function deployServices(machine: Machine): Promise<void> {
  const common = { networks: ['outside'], stop_grace_period: '1s' }
  const all = Object.entries(services).map(([name, service]) => [name, { ...service, ...common }])
  const stack = {
    services: Object.fromEntries(all),
    networks: { outside: { name: 'host', external: true } },
    volumes: { data: {} },
    secrets: { word: { file: '/etc/hostname' } },
  }
  await machine.must(`cat >se.yml <<'END'\n${JSON.stringify(stack)}\nEND`)
  await machine.must('agent stack deploy --detach --rules swarm -c se.yml se')
}

/** Waits until the shell command succeeds, and returns its output. */
function awaitLine(machine: Machine, line: string): Promise<string> {
  const describe = async (): Promise<string> =>
    (await machine.run('agent stack ps --no-trunc se; dmesg | grep avc: | tail')).stdout
  // The longest wait is for semodule, which compiles the whole policy.
  const wait = { what: line, timeoutMs: 3 * waitMs, everyMs: 3000, describe }
  return waitFor(wait, () => machine.must(line))
}
