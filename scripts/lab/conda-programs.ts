// Provides the programs of which Debian has no package: SeaweedFS, the real S3 server of the backup
// tests, Traefik, PostgreSQL 18, RabbitMQ 4, and the newest Docker CLI and Compose. They are installed
// from conda-forge into the cache directory, which `make clean` removes.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../process.ts'
import { cacheDirectory, isInPath } from './packages.ts'

const timeoutMs = 10 * 60_000

/** Returns the program `weed`. The flags of `weed server` change between versions. */
export async function seaweedProgram(): Promise<string> {
  return isInPath('weed') ? 'weed' : condaProgram('seaweedfs', '4.18', 'weed')
}

export function traefikProgram(): Promise<string> {
  return condaProgram('traefik', '3.7.1', 'traefik')
}

export function postgres18Program(): Promise<string> {
  return condaProgram('postgresql', '18.6', 'postgres')
}

export function rabbitmqProgram(): Promise<string> {
  return condaProgram('rabbitmq-server', '4.2.5', 'rabbitmq-server')
}

export function newestDockerProgram(): Promise<string> {
  return condaProgram('docker-cli', '29.5.2', 'docker')
}

export function newestComposeProgram(): Promise<string> {
  return condaProgram('docker-compose', '5.5.1', 'docker-compose')
}

async function condaProgram(name: string, version: string, file: string): Promise<string> {
  const prefix = join(cacheDirectory, 'programs', `${name}-${version}`)
  const program = join(prefix, 'bin', file)
  if (existsSync(program)) return program
  if (!isInPath('micromamba')) throw new Error(`${name} ${version} is missing; install micromamba`)
  const args = ['create', '--yes', '--prefix', prefix, '--channel', 'conda-forge']
  const ended = await run('micromamba', [...args, `${name}=${version}`], { timeoutMs })
  if (ended.code === 0) return program
  const why = ended.timedOut ? 'the installation timed out' : ended.stderr.trim()
  throw new Error(`micromamba cannot install ${name}: ${why}`)
}
