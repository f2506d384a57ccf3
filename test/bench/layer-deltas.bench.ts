// Compares the delta of a rebuilt layer with the layer in gzip, which `docker pull` downloads, and with the
// compressed delta of rdiff, whose algorithm balena's engine uses. All files of the new layer have new timestamps.
//
//   node test/bench/layer-deltas.bench.ts [node-red] [debian] [slim] [python] [java] [go]      default: all

import { createHash } from 'node:crypto'
import { createReadStream, existsSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { readBase } from '../../agent/containers/images/delta/delta-format.ts'
import { readDelta } from '../../agent/containers/images/delta/delta-reader.ts'
import { writeDelta } from '../../agent/containers/images/delta/delta-writer.ts'
import { cacheDirectory, installMissing } from '../../scripts/lab/packages.ts'
import { run } from '../../scripts/process.ts'
import { inPieces, makeStore } from '../support/images/image-store.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

const debian = `for name in libc6 libc-bin libssl3 openssl; do
       version=$(apt-cache madison $name | awk "$1"' {print $3; exit}')
       apt-get download -qq $name=$version
     done
     apt-get download -qq bash coreutils perl-base util-linux libstdc++6 dpkg apt tzdata
     for each in *.deb; do dpkg-deb -x $each files; done`

/** Each script fills the directory `files` for the version $1. Debian's versions are those without and with security updates. */
const pairs: Readonly<Record<string, readonly [script: string, old: string, next: string]>> = {
  'node-red': [
    'npm install --prefix files --silent --ignore-scripts --no-audit node-red@$1',
    '4.1.14',
    '4.1.15',
  ],
  debian: [debian, '!/security|updates/', '/security/'],
  // The slim images of Debian omit the manuals, whose compression hides their similarity.
  slim: [`${debian}; rm -r files/usr/share/{doc,man}`, '!/security|updates/', '/security/'],
  python: [
    'micromamba create -qy -p $PWD/files -c conda-forge python=$1 flask gunicorn',
    '3.12.8',
    '3.12.9',
  ],
  java: [
    'micromamba create -qy -p $PWD/env -c conda-forge --no-deps maven=$1; mv env/opt files',
    '3.9.8',
    '3.9.9',
  ],
  go: [
    'micromamba create -qy -p $PWD/env -c conda-forge --no-deps traefik=$1; mv env/bin files',
    '3.6.9',
    '3.6.12',
  ],
}

async function shell(
  directory: string,
  script: string,
  ...args: readonly string[]
): Promise<string> {
  mkdirSync(directory, { recursive: true })
  const words = [`--chdir=${directory}`, 'bash', '-ec', script, 'bash', ...args]
  const { code, stdout, stderr } = await run('env', words, { timeoutMs: 600_000 })
  if (code !== 0) throw new Error(stdout + stderr)
  return stdout
}

async function cpuOf<T>(work: () => Promise<T>): Promise<readonly [T, number]> {
  const before = process.cpuUsage()
  const result = await work()
  const { user, system } = process.cpuUsage(before)
  return [result, (user + system) / 1e6]
}

async function measure(name: string): Promise<readonly Measurement[]> {
  const [script = '', ...versions] = pairs[name] ?? []
  const root = join(cacheDirectory, 'layer-pairs', name)
  const cleanups: (() => unknown)[] = []
  const { store } = await makeStore({ teardown: (cleanup) => void cleanups.push(cleanup) })
  try {
    const diffIds: string[] = []
    for (const [at, version] of versions.entries()) {
      const pack = `tar -C files --sort=name --mtime=@17000${at}0000 -cf ../${at}.tar .`
      if (!existsSync(`${root}/${at}.tar`))
        await shell(`${root}/${at}`, `rm -rf ./*; ${script}; ${pack}; rm -rf ./*`, version)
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
    const rivals = `gzip <1.tar | wc -c; TIMEFORMAT='%U %S'
      { time rdiff signature -b 512 -S 16 0.tar - | rdiff delta - 1.tar - | gzip | wc -c; } 2>&1`
    const [gzip = 0, rdiff = 0, user = 0, system = 0] = (await shell(root, rivals))
      .split(/\s+/)
      .map(Number)
    const size = { value: delta.length / 1e3, unit: 'kB' }
    return [
      { what: `${name}: size`, ...size, beside: { name: 'gzip', value: gzip / 1e3 } },
      { what: `${name}: size`, ...size, beside: { name: 'rdiff', value: rdiff / 1e3 } },
      {
        what: `${name}: CPU time of the sender`,
        value: writingS,
        unit: 's',
        beside: { name: 'rdiff', value: user + system },
      },
      { what: `${name}: CPU time of the receiver`, value: readingS, unit: 's' },
    ]
  } finally {
    for (const cleanup of cleanups) await cleanup()
  }
}

await installMissing(console.log, [{ program: 'rdiff', debianPackage: 'rdiff' }])
for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(pairs))
  printMeasurements(`The delta of a rebuilt layer: ${name}`, await measure(name))
