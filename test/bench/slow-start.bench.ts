// Measures start-up on a slow machine: Debian 13 under qemu with one emulated CPU, about ten times
// slower than the host. systemd alternately starts the agent (with the built-in runtime) and
// dockerd, each as the only manager of a cluster. A script inside the machine measures the time
// until the socket responds and until it lists the nodes. containerd, which dockerd needs, keeps
// running and is not counted.

import { machineParts } from '../../scripts/lab/machines.ts'
import { openLab } from '../support/lab.ts'
import { type Machine, startMachine } from '../support/machines/machine.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const rounds = Number(process.env['ROUNDS'] || 3)
const daemons = {
  ours: { unit: 'skep', socket: '/run/skep/agent.sock' },
  dockerd: { unit: 'docker', socket: '/run/docker.sock' },
} as const
const steps = [
  { path: '/_ping', what: 'answers' },
  { path: '/nodes', what: 'lists the nodes' },
] as const

/**
 * The timer is written in Perl, which a minimal Debian has. Starting a process for each poll would
 * take CPU time from the daemon.
 */
const timer = `
  use IO::Socket::UNIX;
  $SIG{PIPE} = "IGNORE";
  sub now { open my $file, "/proc/uptime"; return 0 + <$file> }
  my ($unit, $socket, @paths) = @ARGV;
  my $began = now();
  system("systemctl", "start", "--no-block", $unit) == 0 or die;
  for my $path (@paths) {
    while (1) {
      my $to = IO::Socket::UNIX->new($socket);
      last if $to and print $to "GET $path HTTP/1.0\\r\\n\\r\\n" and <$to> =~ / 200 /;
      select undef, undef, undef, 0.1;
    }
    print now() - $began, " ";
  }`

/** Returns the seconds until each of the steps succeeds. */
async function timeStart(
  machine: Machine,
  { unit, socket }: (typeof daemons)[keyof typeof daemons],
  isCold: boolean,
): Promise<number[]> {
  if (isCold) await machine.must('sync; echo 3 >/proc/sys/vm/drop_caches')
  const paths = steps.map(({ path }) => path).join(' ')
  const said = await machine.must(`perl -e '${timer}' ${unit} ${socket} ${paths}`)
  await machine.must('systemctl stop skep docker.socket docker')
  return said.split(' ').map(Number)
}

const parts = await machineParts('docker')
const lab = await openLab({ hosts: 1 })
try {
  const machine = await startMachine(lab, { number: 1, parts })
  await machine.copy(builtAgent(), '/usr/local/bin/agent')
  console.log(`  ${await machine.must('dockerd --version')}`)
  await machine.must(`docker swarm init --advertise-addr ${machine.address}`)
  await machine.must('systemctl stop docker.socket docker')
  await machine.must('agent init --runtime embedded && systemctl stop skep')
  const measurements: Measurement[] = []
  for (const isCold of [true, false]) {
    const [ours, theirs]: [number[][], number[][]] = [[], []]
    // This loads the agent's files into the page cache. dockerd's files are still cached from its
    // last round.
    if (!isCold) await timeStart(machine, daemons.ours, false)
    for (let round = 0; round < rounds; round++) {
      ours.push(await timeStart(machine, daemons.ours, isCold))
      theirs.push(await timeStart(machine, daemons.dockerd, isCold))
    }
    for (const [index, { what }] of steps.entries()) {
      const of = (times: number[][]): number => median(times.map((each) => each[index] ?? 0))
      measurements.push({
        what: `${what}, files ${isCold ? 'on the disk' : 'in memory'}`,
        unit: 's',
        value: of(ours),
        beside: { name: 'dockerd', value: of(theirs) },
        budget: { of: 'ratio', max: 1 },
      })
    }
  }
  printMeasurements(`start on a slow machine, median of ${rounds}`, measurements)
} finally {
  lab.close()
}
