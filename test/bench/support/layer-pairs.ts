// Builds two versions of real layers from public packages, and keeps them in the cache directory. All files of
// the second version have new timestamps.

import { existsSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { cacheDirectory } from '../../../scripts/lab/packages.ts'
import { run } from '../../../scripts/process.ts'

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

export const pairNames = Object.keys(pairs)

/** Returns the directory with the pair's archives 0.tar and 1.tar, and with 0.tar.gz and 1.tar.gz. */
export async function preparePair(name: string): Promise<string> {
  if (!pairNames.includes(name)) throw new Error(`"${name}" is not one of the pairs ${pairNames}`)
  const [script, ...versions] = pairs[name]
  const root = join(cacheDirectory, 'layer-pairs', name)
  for (const [at, version] of versions.entries()) {
    const pack = `tar -C files --sort=name --mtime=@17000${at}0000 -cf ../${at}.tar .`
    if (!existsSync(`${root}/${at}.tar`))
      await shell(`${root}/${at}`, `rm -rf ./*; ${script}; ${pack}; rm -rf ./*`, version)
    if (!existsSync(`${root}/${at}.tar.gz`))
      await shell(root, `gzip <${at}.tar >packing; mv packing ${at}.tar.gz`)
  }
  return root
}

/** Runs a script in a directory, which it creates, and returns the output. */
export async function shell(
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
