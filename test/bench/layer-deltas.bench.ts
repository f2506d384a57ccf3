// Compares the delta of a rebuilt layer with the layer in gzip, which `docker pull` downloads, and with the
// compressed delta of rdiff, whose algorithm balena's engine uses. All files of the new layer have new timestamps.
//
//   node test/bench/layer-deltas.bench.ts [node-red] [debian] [slim] [python] [java] [go]      default: all

import { createHash } from 'node:crypto'
import { createReadStream, statSync } from 'node:fs'
import { readBase } from '../../agent/containers/images/delta/delta-format.ts'
import { readDelta } from '../../agent/containers/images/delta/delta-reader.ts'
import { writeDelta } from '../../agent/containers/images/delta/delta-writer.ts'
import { installMissing } from '../../scripts/lab/packages.ts'
import { inPieces, makeStore } from '../support/images/image-store.ts'
import { pairNames, preparePair, shell } from './support/layer-pairs.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

async function cpuOf<T>(work: () => Promise<T>): Promise<readonly [T, number]> {
  const before = process.cpuUsage()
  const result = await work()
  const { user, system } = process.cpuUsage(before)
  return [result, (user + system) / 1e6]
}

/** The CPU times include gzip, and the receiver's includes the digest. The memory is the peak resident size. */
async function measureRdiff(root: string) {
  const script = `work=$(mktemp -d); trap 'rm -r $work' EXIT; set -o pipefail; TIMEFORMAT='%U %S'; exec 2>&1
    peak() { command time -f %M "$@"; }
    time rdiff signature -b 512 -S 16 0.tar - | peak rdiff delta - 1.tar - | gzip >$work/delta
    time gunzip <$work/delta | peak rdiff patch 0.tar - - | openssl sha256 >/dev/null
    wc -c <$work/delta`
  const [deltaKib, deltaUser, deltaSystem, patchKib, patchUser, patchSystem, sizeBytes] = (
    await shell(root, script)
  )
    .split(/\s+/)
    .map(Number)
  return {
    sizeBytes,
    senderS: deltaUser + deltaSystem,
    senderMb: (deltaKib * 1024) / 1e6,
    receiverS: patchUser + patchSystem,
    receiverMb: (patchKib * 1024) / 1e6,
  }
}

async function measure(name: string): Promise<readonly Measurement[]> {
  const root = await preparePair(name)
  const cleanups: (() => unknown)[] = []
  const { store } = await makeStore({ teardown: (cleanup) => void cleanups.push(cleanup) })
  try {
    const diffIds: string[] = []
    for (const at of [0, 1]) {
      const { signal } = new AbortController()
      const image = await store.import(createReadStream(`${root}/${at}.tar`), { signal })
      diffIds.push(...image.document.diffIds)
    }
    const [old = '', next = ''] = diffIds.map(store.unpacked().directoryOf)
    const [delta, writingS] = await cpuOf(async () =>
      Buffer.concat(await Array.fromAsync(writeDelta(await readBase(old), next))),
    )
    const [digest, readingS] = await cpuOf(async () => {
      const hash = createHash('sha256')
      for await (const bytes of readDelta(await readBase(old), inPieces(delta), 0))
        hash.update(bytes)
      return `sha256:${hash.digest('hex')}`
    })
    if (digest !== diffIds[1]) throw new Error(`the delta of ${name} gives a wrong layer`)
    const [gzip, rdiff] = [statSync(`${root}/1.tar.gz`).size, await measureRdiff(root)]
    const size = { value: delta.length / 1e3, unit: 'kB' }
    return [
      { what: `${name}: size`, ...size, beside: { name: 'gzip', value: gzip / 1e3 } },
      { what: `${name}: size`, ...size, beside: { name: 'rdiff', value: rdiff.sizeBytes / 1e3 } },
      {
        what: `${name}: CPU time of the sender`,
        value: writingS,
        unit: 's',
        beside: { name: 'rdiff', value: rdiff.senderS },
      },
      {
        what: `${name}: CPU time of the receiver`,
        value: readingS,
        unit: 's',
        beside: { name: 'rdiff', value: rdiff.receiverS },
      },
      { what: `${name}: peak memory of rdiff delta`, value: rdiff.senderMb, unit: 'MB' },
      { what: `${name}: peak memory of rdiff patch`, value: rdiff.receiverMb, unit: 'MB' },
    ]
  } finally {
    for (const cleanup of cleanups) await cleanup()
  }
}

const needs = ['rdiff', 'time'].map((program) => ({ program, debianPackage: program }))
await installMissing(console.log, needs)
for (const name of process.argv.length > 2 ? process.argv.slice(2) : pairNames)
  printMeasurements(`The delta of a rebuilt layer: ${name}`, await measure(name))
