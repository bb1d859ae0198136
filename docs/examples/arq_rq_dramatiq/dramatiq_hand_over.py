"""A Dramatiq worker that forwards its messages to pg-supervisor: `dramatiq dramatiq_hand_over`."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import CurrentMessage

from hand_over import hand_over

broker = RedisBroker(url="redis://localhost")
broker.add_middleware(CurrentMessage())
dramatiq.set_broker(broker)


@dramatiq.actor(actor_name="shop.welcome", max_retries=1000)
def welcome(*args, **kwargs):
    hand_over(CurrentMessage.get_current_message().message_id, *args, **kwargs)
