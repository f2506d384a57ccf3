// Implements `include`, which adds the services, networks and other objects of other Compose files
// to a file.
//
//   include:
//     - ../db/compose.yaml                  uses ../db for relative paths and ../db/.env for variables
//     - path: [a.yaml, a.override.yaml]     these files are merged
//       project_directory: ..
//       env_file: ../a.env
//
// Included files are merged first, so the values of the including file take precedence.

import type { ComposeFile } from './compose-file.ts'
import { absolutePath } from './resolve.ts'

/**
 * The files of one `include` entry, which share a base directory and variables. All paths are
 * absolute.
 */
export interface IncludedFiles {
  readonly paths: readonly string[]
  /** The directory against which relative paths in the files are resolved. */
  readonly directory: string
  /** The env files that supply values for variables that are not set in the environment. */
  readonly envFiles: readonly string[]
  /**
   * True if the `include` entry lists env files explicitly, in which case those files must exist.
   * If false, `envFiles` holds the directory's `.env` file, which is optional.
   */
  readonly hasOwnEnvFiles: boolean
}

/** Returns the `include` entries of a file, with their paths resolved against `directory`. */
export function includedFiles(
  { include = [] }: ComposeFile,
  directory: string,
): readonly IncludedFiles[] {
  return include.map(({ path, project_directory: project, env_file: envFiles }) => {
    const paths = path.map((each) => absolutePath(directory, each))
    const own = absolutePath(project === undefined ? (paths[0] ?? '') : directory, project ?? '..')
    return {
      paths,
      directory: own,
      hasOwnEnvFiles: envFiles !== undefined,
      envFiles: (envFiles ?? [`${own}/.env`]).map((each) => absolutePath(directory, each)),
    }
  })
}

/**
 * Reports whether a path refers to a file that Compose would download from a Git repository, a
 * registry or a web server.
 */
export function isRemote(path: string): boolean {
  return /^(?:[a-z][a-z0-9+.-]*:\/\/|git@|github\.com\/)/i.test(path)
}
