"""A LangGraph agent with a stand-in for its language model: agent.py PORT...

It takes turns until its input ends, and prints the number of each turn that has ended. After an error it goes on at the next port. Before each turn it
checks that the thread still has all turns that have ended.
"""

import itertools
import select
import sys
import time

import redis
from langchain_core.language_models.fake_chat_models import FakeListChatModel
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, MessagesState, StateGraph
from redisvl.exceptions import RedisVLError

# A thread's checkpoints have all its messages, so a long one would get slow.
TURNS_PER_THREAD = 8

model = FakeListChatModel(responses=["noted"])
graph = StateGraph(MessagesState)
graph.add_node("model", lambda state: {"messages": [model.invoke(state["messages"])]})
graph.add_edge(START, "model")


def thread_of(turn):
    return {"configurable": {"thread_id": f"thread-{turn // TURNS_PER_THREAD}"}}


def check(agent, turns):
    for turn in turns:
        said = [message.content for message in agent.get_state(thread_of(turn)).values.get("messages", [])]
        assert (f"turn {turn}", "noted") in itertools.pairwise(said), f"turn {turn} is lost: {said}"


ended = 0
for port in itertools.cycle(sys.argv[1:]):
    try:
        with RedisSaver.from_conn_string(f"redis://127.0.0.1:{port}") as saver:
            saver.setup()
            agent = graph.compile(checkpointer=saver)
            while not select.select([sys.stdin], [], [], 0)[0]:
                check(agent, range(max(0, ended - 1), ended))
                agent.invoke({"messages": [("user", f"turn {ended}")]}, thread_of(ended), durability="sync")
                print(ended, flush=True)
                ended += 1
            check(agent, range(ended))
            break
    except (redis.RedisError, RedisVLError):
        time.sleep(0.05)
