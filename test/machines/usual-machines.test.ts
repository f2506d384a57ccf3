// Follows the README on virtual machines with real systemd, firewalls, reboots and power cuts.
// `make machines` runs it on the kinds of machine in scripts/lab/machines.ts.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { unitText } from '../../agent/daemon/service-unit.ts'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import {
  isUsualMachine,
  type MachineName,
  machineKinds,
  machineParts,
  machineSkipReason,
  type UsualMachine,
} from '../../scripts/lab/machines.ts'
import type { ProcessResult } from '../../scripts/process.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, webImage } from '../support/images/images.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { type Machine, startMachine } from '../support/machines/machine.ts'
import {
  addPageDomain,
  awaitKeeper,
  awaitNamedPage,
  awaitPage,
  checkI386Sockets,
  freshPackage,
  patience,
  startNotes,
} from '../support/machines/machine-story.ts'
import { lastRelease, releasedExecutable, releasedSkipReason } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

const all = Object.keys(machineKinds) as MachineName[]
const known = all.filter(isUsualMachine)
const asked = (process.env['MACHINES'] ?? 'debian').split(' ')
const unknown = asked.find((name) => name !== 'all' && !all.some((kind) => kind === name))
if (unknown !== undefined) {
  throw new Error(`MACHINES: "${unknown}" is neither "all" nor one of ${all.join(', ')}`)
}
const web = 'nigelpoulton/ddd-web:1.0'
/**
 * A script that records SIGTERM and runs a UDP echo server. It uses the machine's Perl because
 * busybox has no such server.
 */
const keeper = `#!/bin/sh
trap 'echo told >>/notes/log; exit 0' TERM
lib=/machine/lib/x86_64-linux-gnu
PERL5LIB=$lib/perl-base $lib/ld-linux-x86-64.so.2 --library-path $lib /machine/bin/perl -MIO::Socket::INET -e '
  my $socket = IO::Socket::INET->new(Proto => "udp", LocalPort => 9000) or die;
  while (defined $socket->recv(my $text, 99)) { $socket->send("heard $text") }' &
sleep 1000000 & wait
`

const firstRelease = '521d9f5'
const skip = machineSkipReason() ?? (await releasedSkipReason(firstRelease)) ?? false

const wanted = known.filter((name) => asked.includes('all') || asked.includes(name))
for (const name of wanted)
  await t.test(machineKinds[name].about, { skip }, (t) => testMachine(t, name))
// This happens when `make machines` selects only machines that other files cover.
if (wanted.length === 0) t.test('usual machines', { skip: 'not asked for' })

async function testMachine(t: Test, name: UsualMachine): Promise<void> {
  const agent = await freshAgent()
  const parts = await machineParts(name)
  const lab = await openLab({ hosts: 0 })
  t.teardown(() => lab.close())
  const images = join(lab.directory, 'images.tar')
  const page = webImage('1.0')
  const script = { path: 'keeper.sh', mode: 0o755, content: keeper }
  const plan = { ...page, files: [...(page.files ?? []), script] }
  const config = { Cmd: plan.command }
  writeFileSync(images, savedImage({ layers: [imageArchive(plan)], names: [web], config }))
  const note = startNotes(t)

  const first = await startMachine(lab, { number: 1, parts })
  note('the machine is up')

  /** Waits until `agent info` warns about the ports, which it does once they listen, and opens them. */
  const openPublished = async (t: Test, ports: readonly number[]): Promise<void> => {
    const blocked = name === 'ufw' || name === 'firewalld' ? ports : []
    const info = await waitFor({ what: `warning about ${ports}`, ...patience }, async () => {
      const said = await first.run('agent info')
      return blocked.every((port) => said.stderr.includes(`allows port ${port};`))
        ? said
        : undefined
    })
    await openPorts(t, first, info)
  }

  await t.test('the copied executable creates a cluster that serves a page', async (t) => {
    const from = performance.now()
    await first.copy(agent, '/usr/local/bin/agent')
    note('the file is copied')
    // This hardens the machine: a memfd is executable only if it was explicitly created that way.
    if (name === 'debian') await first.must('sysctl vm.memfd_noexec=1')
    await openPorts(t, first, await first.run('agent init'))
    const dial = ['timeout', '20', 'bash', '-c', `exec 3<>/dev/tcp/${first.address}/2377`]
    t.equal((await lab.runOnSwitch(dial)).code, 0, 'other machines can reach the cluster port')
    note('the cluster is created')
    await first.copy(images, 'images.tar')
    await first.must('agent image load -i images.tar')
    await first.must(`agent service create --detach --name web-fe -p 8080:8080 --replicas 5 ${web}`)
    await awaitServers(first, 5)
    await openPublished(t, [8080])
    t.match(await awaitPage(lab, first), 'ddd-web version 1.0 on')
    t.comment(
      `${((performance.now() - from) / 1000).toFixed(1)} s from the copy to the first response`,
    )
    await first.must(
      `agent service create --detach --name keeper --mode global -p 9000:9000/udp \\
        -p published=9001,target=9000,protocol=udp,mode=host \\
        --mount type=bind,source=/usr,target=/machine,readonly \\
        --mount type=volume,source=notes,target=/notes ${web} /keeper.sh`,
    )
    await awaitKeeper(first)
    await openPublished(t, [9000]) // The host-mode port is forwarded, and needs no input rule.
  })

  await t.test('a label publishes the page under a host name with HTTPS', async (t) => {
    await addPageDomain(first)
    await openPublished(t, [80, 443])
    await awaitNamedPage(lab, first)
    note('the host name responds')
  })

  await t.test('containers are confined and have inbound and outbound connectivity', async (t) => {
    writeFileSync(join(lab.directory, 'outside'), 'outside')
    const server = ['busybox', 'httpd', '-f', '-p', '10.99.0.1:8000', '-h', lab.directory]
    lab.startOnSwitch('httpd', server)
    const confined = await first.must(inKeeper('cat /proc/1/attr/current'))
    t.match(confined, /^(skep|docker)-default \(enforce\)$/)
    if (confined.startsWith('skep')) await checkI386Sockets(t, first, inKeeper)
    await awaitTraffic(lab, first)
    note('traffic passes')
  })

  await t.test(
    'connectivity recovers after the operator resets the network or firewall',
    async () => {
      for (const line of machineKinds[name].upsets) {
        await first.must(line)
        if (line === 'systemctl restart nftables') await awaitLog(first, 'upkeep.mended')
        await awaitTraffic(lab, first)
        await awaitPage(lab, first)
        note(line)
      }
    },
  )

  // These checks are slow, and would show nothing new on other kinds of machine.
  const isWhole = name === 'debian'
  if (isWhole) {
    const spent = 'grep usage_usec /sys/fs/cgroup/system.slice/skep.service/cpu.stat'
    const before = await first.must(`${spent}; sleep 30; ${spent}`)
    note(`CPU time of the agent since its start, in us, and 30 s later: ${before}`)
    const scene = { lab, first, parts, agent, note }
    await withFrozenAgent(t, scene)
    await withSecond(t, scene)
  }

  const plainCount = name === 'docker' ? 10 : 0
  await t.test('a reboot stops containers gracefully, and all services return', async (t) => {
    await first.must('agent service scale web-fe=9')
    if (plainCount > 0) {
      const start = `docker run --detach --restart always ${web}`
      await first.must(`for i in $(seq ${plainCount}); do ${start}; done`)
    }
    const notes = await first.must("agent volume inspect notes --format '{{.Mountpoint}}'")
    await first.must(`rm -f ${notes}/log`)
    const from = first.console().length
    const downMs = await first.reboot()
    note(`rebooted; ${(downMs / 1000).toFixed(1)} s of that was the shutdown`)
    const said = first
      .console()
      .slice(from)
      .match(/Waiting for process.*|.*SIGKILL to PID.*/g)
    t.equal(said, null, 'systemd has no leftover process to kill')
    await awaitPage(lab, first)
    await awaitNamedPage(lab, first)
    await awaitKeeper(first)
    await awaitServers(first, 9 + plainCount)
    note('all services are running again')
    t.equal(await first.must(`cat ${notes}/log`), 'told')
    const { stdout } = await first.run('journalctl -b -1 -u skep')
    const [before = '', after = ''] = stdout.split('machine.stopping')
    t.match(after, 'agent.stopped')
    t.notMatch(
      after,
      'remains running',
      'the agent stopped the containers while the network was up',
    )
    const restarts = before.match(/Watchdog timeout/g) ?? []
    t.equal(
      restarts.length,
      isWhole ? 1 : 0,
      'the watchdog fired only when the test froze the agent',
    )
    await awaitTraffic(lab, first)
  })

  await t.test('an uninstalled agent leaves nothing', async (t) => {
    await first.must('agent uninstall --force --remove-volumes')
    const left =
      'ls -d /var/lib/skep /run/skep /etc/systemd/system/skep.service /sys/fs/cgroup/skep'
    t.equal((await first.run(`${left} 2>/dev/null`)).stdout, '')
    t.notMatch(await first.must('nft list ruleset; ip link; ip rule'), /skep|sk-|21323/)
    note('uninstalled')
  })

  if (plainCount > 0) {
    await t.test("Docker's own containers are unaffected", async () => {
      await awaitServers(first, plainCount)
      const downMs = await first.reboot()
      note(`rebooted without an agent; ${(downMs / 1000).toFixed(1)} s of that was the shutdown`)
      await awaitServers(first, plainCount)
    })
  }

  if (isWhole) await withPackage(t, first, note)
}

async function withFrozenAgent(t: Test, { lab, first, note }: Setup): Promise<void> {
  await t.test('a frozen agent is restarted, and its containers keep running', async (t) => {
    const keeper = await awaitKeeper(first)
    const pidOf = 'systemctl show --property=MainPID --value skep'
    const before = await first.must(pidOf)
    await first.must(`kill -STOP ${before}`)
    const from = performance.now()
    await waitFor({ what: 'another agent', ...patience }, async () => {
      return ![before, '0'].includes(await first.must(pidOf)) || undefined
    })
    const seconds = (performance.now() - from) / 1000
    t.match(await awaitPage(lab, first), 'version 1.0')
    t.equal(await awaitKeeper(first), keeper)
    note(`it was restarted after ${seconds.toFixed(1)} s`)
    await waitFor({ what: 'a report of the restart', ...patience }, async () => {
      const { stdout } = await first.run('agent status')
      return stdout.includes('the agent stopped responding, and systemd restarted it') || undefined
    })
  })
}

interface Setup {
  readonly lab: Lab
  readonly first: Machine
  readonly parts: MachineParts
  /** The path of the executable. */
  readonly agent: string
  readonly note: (done: string) => void
}

/** Runs the tests that need a second machine, and powers that machine off afterwards. */
async function withSecond(t: Test, { lab, first, parts, agent, note }: Setup): Promise<void> {
  const second = await startMachine(lab, { number: 2, parts })
  note('the second machine is up')

  await t.test('a second machine joins with the released agent', async (t) => {
    await second.copy(await releasedExecutable(firstRelease), '/usr/local/bin/agent')
    const token = await first.must('agent token worker --quiet')
    // The release waits only 20 s for its agent and 5 s for a manager, which can be too short here.
    await waitFor({ what: 'join of the released agent', ...patience }, () =>
      second.must(`agent join ${token}`),
    )
    for (const machine of [first, second]) t.match(await awaitPage(lab, machine), 'version 1.0')
    await awaitKeeper(second)
    note('both machines serve the page')
  })

  await t.test('the second machine is upgraded while its containers keep running', async (t) => {
    const before = await awaitKeeper(second)
    for (const executable of [await releasedExecutable(lastRelease), agent]) {
      await second.copy(executable, '/usr/local/bin/agent.new')
      await second.must('mv /usr/local/bin/agent.new /usr/local/bin/agent; systemctl restart skep')
      await awaitPage(lab, second)
      t.equal(await awaitKeeper(second), before)
    }
    const unit = await second.must('cat /etc/systemd/system/skep.service')
    t.equal(`${unit}\n`, unitText(['/usr/local/bin/agent', 'daemon']))
    note('upgraded')
  })

  await t.test(
    'services return after a power cut, even without the memory cgroup controller',
    async (t) => {
      await second.powerOff()
      // The firmware of a Raspberry Pi sets this kernel parameter.
      await second.powerOn('cgroup_disable=memory')
      note('it has power again')
      t.match(await awaitPage(lab, second), 'version 1.0')
      await awaitKeeper(second)
      note('all services are running again')
      t.match(await second.must('agent info 2>&1'), 'cgroup_enable=memory')
      await second.must('sysctl vm.memfd_noexec=1')
      await first.must(
        `agent service create --name small --constraint node.hostname==m2 \\
        --limit-memory 100M --reserve-memory 50M \\
        --health-cmd 'test -e /version' --health-interval 1s ${web}`,
      )
      await first.must('agent service rm small')
      note('a service with limits and a health check has come and gone')
    },
  )

  await t.test(
    'agent stop stops the containers, and they return when the agent starts',
    async (t) => {
      // The new agent has not yet locked its state directory when the second command starts.
      await second.must('systemctl restart skep; agent stop')
      t.equal((await second.run('pgrep -f "^sleep 1000000"')).code, 1)
      await second.must('systemctl start skep')
      await awaitKeeper(second)
      note('stopped and started')
    },
  )
  await second.powerOff()
}

async function withPackage(t: Test, machine: Machine, note: Setup['note']): Promise<void> {
  await t.test('apt installs and removes the package', async (t) => {
    const path = await freshPackage('x64')
    await machine.must('rm /usr/local/bin/agent')
    await machine.copy(path, 'skep.deb')
    await machine.must('apt-get install --yes ./skep.deb')
    note('installed by apt')
    await machine.must('agent init')
    t.equal(
      await machine.must('systemctl is-active skep; systemctl is-enabled skep'),
      'active\nenabled',
    )
    await machine.must('apt-get remove --yes skep')
    t.equal((await machine.run('systemctl is-active skep')).stdout, 'inactive\n')
    note('removed by apt')
    await machine.must('apt-get purge --yes skep')
    t.equal(await machine.must('find /etc/systemd -name "skep*"'), '')
  })
}

/** Runs the firewall commands that the agent's output suggests for opening blocked ports. */
async function openPorts(t: Test, machine: Machine, said: ProcessResult): Promise<void> {
  const text = `${said.stdout}${said.stderr}`
  if (said.code !== 0) throw new Error(`${said.timedOut ? 'it took too long: ' : ''}${text}`)
  for (const [, command = ''] of text.matchAll(/open it with "([^"]+)"/g)) {
    t.comment(command)
    await machine.must(command)
  }
}

/**
 * Waits until containers can connect out and an external client gets UDP replies through both the
 * ingress port and the host-mode port.
 */
async function awaitTraffic(lab: Lab, machine: Machine): Promise<void> {
  const what = `outbound connection from ${machine.name}`
  const get = inKeeper('wget -q -O - http://10.99.0.1:8000/outside')
  await waitFor({ what, ...patience }, async () => {
    return (await machine.must(get)) === 'outside' || undefined
  })
  for (const port of [9000, 9001]) {
    const ask = `exec 3<>/dev/udp/${machine.address}/${port}; echo bee >&3; head -n 1 <&3`
    const what = `answer by UDP on port ${port} of ${machine.name}`
    await waitFor({ what, ...patience }, async () => {
      const { stdout } = await lab.runOnSwitch(['timeout', '3', 'bash', '-c', ask])
      return stdout === 'heard bee\n' || undefined
    })
  }
}

/** Returns a shell command that runs `words` in the local container of the keeper service. */
function inKeeper(words: string): string {
  return `agent exec $(agent service ps --quiet --filter node=self --filter desired-state=running keeper | head -n 1) ${words}`
}

/** Waits until the machine's agent has logged the event. */
async function awaitLog(machine: Machine, event: string): Promise<void> {
  await waitFor({ what: event, ...patience }, () =>
    machine.must(`journalctl -u skep | grep -F ${event}`),
  )
}

/** Waits until exactly `count` web server containers run on the machine. */
async function awaitServers(machine: Machine, count: number): Promise<void> {
  const what = `${count} pages on ${machine.name}`
  await waitFor({ what, ...patience }, async () => {
    return (await machine.must('pgrep -c -x httpd')) === String(count) || undefined
  })
}
