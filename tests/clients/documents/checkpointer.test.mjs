// LangGraph.js's validation suite for checkpointers, on its checkpointer for Redis.
import { RedisSaver } from "@langchain/langgraph-checkpoint-redis";
import { validate } from "@langchain/langgraph-checkpoint-validation";
import { createClient } from "redis";

const url = process.env.REDIS_URL;

async function onEmptyServer() {
  const client = await createClient({ url }).connect();
  await client.flushAll();
  await client.quit();
  return RedisSaver.fromUrl(url);
}

validate({ checkpointerName: "@langchain/langgraph-checkpoint-redis", createCheckpointer: onEmptyServer, destroyCheckpointer: (it) => it?.end() });
