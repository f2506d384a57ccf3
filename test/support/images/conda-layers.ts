// Builds the layers of PostgreSQL 18 and RabbitMQ 4 from conda-forge's packages, because a release of
// Debian has only one major version. The programs keep their path, which is compiled into them.

import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { postgres18Program, rabbitmqProgram } from '../../../scripts/lab/conda-programs.ts'
import { run } from '../../../scripts/process.ts'

const entrypoint = join(
  import.meta.dirname,
  '../../../scripts/lab/applications/postgres-entrypoint.sh',
)

const postgresScript = `
prefix=$1 entrypoint=$2
umask 022
mkdir root; cd root
install -D -m 755 "$entrypoint" usr/local/bin/docker-entrypoint.sh
install -d -o 999 -g 999 -m 1777 var/lib/postgresql run/postgresql
install -d ".$prefix"/{bin,lib}
cp -a "$prefix"/share ".$prefix"
cp -a "$prefix"/lib/*.so* ".$prefix/lib"
for name in postgres initdb pg_ctl pg_isready psql vacuumdb; do
  cp "$prefix/bin/$name" ".$prefix/bin"
  ln -s "$prefix/bin/$name" usr/local/bin
done
tar --numeric-owner --exclude={doc,locale,man,terminfo,llvmjit.so} -cf ../layer.tar .
`

const rabbitmqScript = `
prefix=$1
umask 022
mkdir root; cd root
install -d ".$prefix"/{lib,etc/rabbitmq} usr/local/bin var/lib/rabbitmq
cp -a "$prefix"/lib/{*.so*,erlang,rabbitmq} ".$prefix/lib"
echo '[rabbitmq_management].' > ".$prefix/etc/rabbitmq/enabled_plugins"
echo 'loopback_users = none' > ".$prefix/etc/rabbitmq/rabbitmq.conf"
ln -s "$prefix"/lib/{erlang/bin/erl,rabbitmq/sbin/rabbitmq-{server,env,defaults}} usr/local/bin
tar --numeric-owner --exclude={doc,man,src,escript} -cf ../layer.tar .
`

export async function postgres18Layer(): Promise<Buffer> {
  return buildLayer(await postgres18Program(), postgresScript, entrypoint)
}

export async function rabbitmqLayer(): Promise<Buffer> {
  return buildLayer(await rabbitmqProgram(), rabbitmqScript)
}

async function buildLayer(program: string, script: string, ...args: string[]): Promise<Buffer> {
  const prefix = dirname(dirname(program))
  const cwd = mkdtempSync(join(tmpdir(), 'skep-layer-'))
  try {
    const ended = await run('bash', ['-ec', script, 'bash', prefix, ...args], {
      cwd,
      timeoutMs: 120_000,
    })
    if (ended.code !== 0)
      throw new Error(`the image of ${program} cannot be built: ${ended.stderr.trim()}`)
    return readFileSync(join(cwd, 'layer.tar'))
  } finally {
    rmSync(cwd, { recursive: true, force: true })
  }
}
