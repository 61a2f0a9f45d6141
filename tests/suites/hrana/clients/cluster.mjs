// What the programs know of the cluster.

export const url = process.env.DATABASE_URL;
export const authToken = process.env.DATABASE_TOKEN;

// Returns when another node leads, so that all streams are lost.
export async function failOver() {
  const response = await fetch(new URL("/fail-over", url), { method: "POST" });
  await response.json();
}
