// Describes the executable of the running agent.

import { open } from 'node:fs/promises'
import type { AgentBuild, AgentFile } from '../../../core/object/agent-file.ts'
import { commit, commitSeconds, stateLevel, version } from '../../base/version.ts'
import { readElf } from './elf.ts'

/** This path stays valid after the installed file has been replaced or removed. */
export const ownPath = '/proc/self/exe'

let build: AgentBuild | undefined
let file: AgentFile | undefined

/** Describes the running executable from its headers, without reading the rest of the file. */
export async function ownBuild(): Promise<AgentBuild> {
  build ??= { version, commit, commitSeconds, platform: await ownPlatform(), stateLevel }
  return build
}

/** Adds the hash to `ownBuild`. The first call reads the whole executable. */
export async function ownAgentFile(): Promise<AgentFile> {
  if (file !== undefined) return file
  const { indexFile, withFile } = await import('./blocks.ts')
  const { sha256, sizeBytes } = await withFile(ownPath, 'r', (handle) => indexFile(handle))
  file = { ...(await ownBuild()), sha256, sizeBytes }
  return file
}

async function ownPlatform(): Promise<string> {
  const handle = await open(ownPath)
  try {
    const elf = await readElf(handle, (await handle.stat()).size)
    return elf.type === 'elf' ? elf.platform : 'unknown'
  } finally {
    await handle.close()
  }
}
