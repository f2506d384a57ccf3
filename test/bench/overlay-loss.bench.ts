// Measures the throughput of the overlay on a lossy link with a round trip of 20 ms, 200 Mbit/s and
// 1% packet loss in each direction. The containers use cubic and bbr. The baseline is the same link
// without an overlay.
//
// To run only this benchmark: node test/bench/overlay-loss.bench.ts [LOSS]

import { spawnSync } from 'node:child_process'
import { openLab } from '../support/lab.ts'
import { startLoad, startPlanes, type TestPlane, waitForPaths } from '../support/planes.ts'
import { wireHost } from '../support/wire.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

const seconds = 8
const loss = Number(process.argv[2] ?? 0.01)

interface Place {
  readonly namespace: string
  readonly address: string
}

/** Returns the throughput in Mbit/s. */
async function stream(from: Place, to: Place, congestion: string): Promise<number> {
  const sink = startLoad(to.namespace, 'sum-sink', 5004)
  await sink.ready
  // The result counts the bytes that arrived, not the bytes that the sender passed to the kernel.
  const { bytes } = await startLoad(
    from.namespace,
    'stream',
    to.address,
    5004,
    1,
    seconds,
    congestion,
  ).result
  void bytes
  const received = await sink.result
  return (Number(received['bytes']) * 8) / seconds / 1e6
}

async function main(): Promise<void> {
  const lab = await openLab({ hosts: 2, isolation: 'network' })
  try {
    await wireHost(lab.host(1), { delayMs: 10, loss, megabitsPerSecond: 200, queuePackets: 400 })
    const planes = await startPlanes(lab)
    const [a, b] = planes as [TestPlane, TestPlane]
    const bare = (plane: TestPlane): Place => ({
      namespace: plane.host.namespace,
      address: plane.host.address,
    })
    const inside = (plane: TestPlane): Place => ({
      namespace: plane.container,
      address: plane.address,
    })
    await waitForPaths(planes, 'udp', 30_000)
    const measurements: Measurement[] = []
    const add = async (way: string): Promise<void> => {
      for (const congestion of ['cubic', 'bbr']) {
        const direct = await stream(bare(a), bare(b), congestion)
        const value = await stream(inside(a), inside(b), congestion)
        const beside = { name: 'no overlay', value: direct }
        measurements.push({ what: `${way}, ${congestion} inside`, unit: 'Mbit/s', value, beside })
      }
    }
    await add('by UDP')
    for (const plane of planes) {
      const enter = `--net=/run/netns/${plane.host.namespace}`
      spawnSync('nsenter', [enter, 'iptables', '-I', 'INPUT', '-p', 'udp', '-j', 'DROP'])
    }
    await waitForPaths(planes, 'tcp', 30_000)
    await add('by TCP')
    printMeasurements(
      `overlay over a link of 200 Mbit/s, 20 ms, ${loss * 100} % loss`,
      measurements,
    )
    await Promise.all(planes.map((plane) => plane.close()))
  } finally {
    lab.close()
  }
}

await main()
