// Describes the git repository or the URL that a stack follows.

export interface SourceSpec {
  readonly url: string
  /** A branch or tag. The default is the repository's default branch. */
  readonly ref?: string
  /** The Compose files, relative to the repository's root. The list is empty for a single file's URL. */
  readonly files: readonly string[]
  readonly env: Readonly<Record<string, string>>
  /** The name of the secret with the credentials for the URL. */
  readonly authSecret?: string
  readonly intervalMs: number
}

export interface StackSource {
  readonly spec: SourceSpec
  /** Increases with each deployment. The leader refuses the commands of earlier attempts. */
  readonly attempt: number
}
